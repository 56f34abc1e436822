//! What the commands share: reaching nodes, reading the command line, and printing. Never knows a command.

pub mod credentials;
pub mod discover;
pub mod files;
pub mod grammar;
pub mod http;
pub mod output;
pub mod quantity;
pub mod terminal;
