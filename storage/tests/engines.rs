//! The store and its engines, through the public interface. These tests share a program, so RocksDB is linked once.
mod contract;
#[cfg(feature = "rocks")]
#[path = "../../tests/golden.rs"]
mod golden;
#[cfg(feature = "rocks")]
mod rocks;
mod support;
