//! The stored format, on a store in memory.
