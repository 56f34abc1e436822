//! What the store promises on any engine.
mod backlog;
mod conformance;
mod damage;
mod random;
mod store;
