//! The library as its users see it: one suite on a directory, a throw-away broker and a cluster whose nodes are killed,
//! and the faults that only one of these can have.

mod cluster;
mod directory;
mod host;
mod network;
mod outside;
mod suite;
mod support;
mod temporary;
