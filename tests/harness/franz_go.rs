//! Background load from franz-go, whose producers keep several batches in flight. At the end, every acknowledged record
//! is read back and must appear exactly once, at its acknowledged offset.

use std::process::Command;

use crate::program::{Program, field};
use crate::{count, repository};

/// Running producers. Dropping them without [`Load::finish`] kills their process.
pub struct Load {
    program: Program,
    pub topic: String,
}

impl Load {
    /// Starts eight producers with acks=all, each sending `rate` records per second (0 is unlimited). Returns after the
    /// first acknowledgement.
    pub fn start(bootstrap: &str, rate: u32) -> Self {
        let mut command = Command::new(repository().join("tests/clients/run"));
        command.args(["--failover", "franz-go", "--producers", "8", "--seconds", "0", "--rate", &rate.to_string()]);
        let mut program = Program::start(command.env("FLOTILLA_BOOTSTRAP", bootstrap).env("FLOTILLA_RF", "3"));
        let first = program.line().expect("the producers say that they have begun");
        let topic = first.strip_prefix("producing ").unwrap_or_else(|| panic!("{first}")).to_owned();
        Self { program, topic }
    }

    /// Stops the producers, waits for the read-back and checks it.
    pub fn finish(self) {
        let last = self.program.finish();
        let acknowledged: usize = field(&last, "acked=").parse().expect("acked is a number");
        assert!(acknowledged > count(200, 1_000), "too few records to prove anything: {last}");
        assert_eq!(field(&last, "duplicates="), "0", "{last}");
    }
}
