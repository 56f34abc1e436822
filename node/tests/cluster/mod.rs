//! Whole nodes in one process, on simulated disks and loopback sockets, used through the broker.
//! Covers what a cluster must do for every protocol: form, agree, survive faults, admit and refuse nodes.
mod admin;
mod backup;
mod backup_increments;
mod clocks;
mod console;
mod consumers;
mod digests;
mod forks;
mod forming;
mod inspecting;
mod lag;
mod markers;
mod moving;
mod operations;
mod peers;
mod quarantine;
mod quiescence;
mod relief;
mod requests;
mod resets;
mod sending;
mod serving;
mod topics;
mod topology;
mod v1;
mod world;
