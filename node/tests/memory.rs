//! The tests that measure their process's memory. A program of their own, so that `cargo test` counts no other test's.
mod hostile;
#[allow(dead_code, reason = "server.rs uses the rest")]
mod support;
