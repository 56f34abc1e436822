//! What the store promises on any engine.
mod conformance;
mod random;
mod store;
