//! What only real files show: stored layouts, damage, sudden death and the cost of purges.
mod baseline;
mod damage;
mod golden;
mod kill;
mod purges;
mod rewrite;
#[allow(dead_code, reason = "these tests never remove the ballast")]
#[path = "../../../tests/e2e/crash/small_disk.rs"]
mod small_disk;
