//! Replicated groups of three to five nodes in one process: a simulated disk each, an in-memory transport, paused time.
//! One program: each one more would cost its build a quarter of a minute.
mod backup;
mod change;
mod compression;
mod controller;
mod coordinator;
mod cost;
mod cursors;
mod damage;
mod faults;
mod harness;
mod membership;
mod moved;
mod purge;
mod quiescence;
mod replication;
mod rewrite;
mod unknown;
