//! `flotilla migrate status`.
