//! What the store promises on any engine.
mod backlog;
mod conformance;
mod random;
mod store;
