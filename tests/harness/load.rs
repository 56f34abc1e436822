//! Background load from idempotent producers with acks=all, each a `flotilla topic produce --offsets`.
//! At the end kcat reads the topic back, and the ledger checks every acknowledgement against what was read.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use crate::ledger::{self, Record};
use crate::{binary, count};

const TOPIC: &str = "load";
const PRODUCERS: usize = 4;
/// The records that a producer sends at once. Their keys spread them over all partitions.
const BURST: usize = 64;
const READ_WITHIN_SECONDS: &str = "300";

/// Running producers. Dropping them without [`Load::finish`] lets them end after their current burst.
pub struct Load {
    bootstrap: String,
    is_ending: Arc<AtomicBool>,
    producers: Vec<JoinHandle<Produced>>,
}

/// What one producer saw.
#[derive(Default)]
struct Produced {
    acknowledged: Vec<Record>,
    /// The longest wait for the acknowledgements of a burst.
    longest_wait: Duration,
}

impl Load {
    /// Creates a topic of six partitions and starts the producers. Each rests for `rest` between its bursts.
    pub fn start(bootstrap: &str, rest: Duration) -> Self {
        let mut create = Command::new(binary());
        create.args(["topic", "create", TOPIC, "--partitions", "6", "--replication", "3", "-b", bootstrap]);
        let created = create.output().expect("flotilla runs");
        assert!(created.status.success(), "{created:?}");

        let mut load = Self { bootstrap: bootstrap.to_owned(), is_ending: Arc::default(), producers: Vec::new() };
        for number in 0..PRODUCERS {
            let mut producer = Producer::start(number, bootstrap);
            producer.burst();
            let is_ending = load.is_ending.clone();
            load.producers.push(spawn(move || producer.run(rest, &is_ending)));
        }
        load
    }

    /// Stops the producers and checks that every record was acknowledged and is stored once, where its acknowledgement
    /// said. Returns the longest time that a producer waited.
    pub fn finish(mut self) -> Duration {
        self.is_ending.store(true, Ordering::Relaxed);
        let mut acknowledged = Vec::new();
        let mut longest_wait = Duration::ZERO;
        for producer in self.producers.drain(..) {
            let produced = producer.join().expect("no producer gives up");
            acknowledged.extend(produced.acknowledged);
            longest_wait = longest_wait.max(produced.longest_wait);
        }

        let records = acknowledged.len();
        assert!(records > PRODUCERS * BURST * count(2, 10), "{records} records are too few to prove anything");
        if let Err(broken) = ledger::check(&acknowledged, &read_back(&self.bootstrap)) {
            panic!("{broken}");
        }
        println!("{records} records acknowledged, none lost or doubled; longest pause {longest_wait:.2?}");
        longest_wait
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_ending.store(true, Ordering::Relaxed);
    }
}

struct Producer {
    number: usize,
    child: Child,
    receipts: Lines<BufReader<ChildStdout>>,
    produced: Produced,
}

impl Producer {
    fn start(number: usize, bootstrap: &str) -> Self {
        let mut command = Command::new(binary());
        command.args(["topic", "produce", TOPIC, "--offsets", "--key-separator", ":", "-b", bootstrap]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("flotilla runs");
        let receipts = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        Self { number, child, receipts, produced: Produced::default() }
    }

    fn run(mut self, rest: Duration, is_ending: &AtomicBool) -> Produced {
        while !is_ending.load(Ordering::Relaxed) {
            sleep(rest);
            self.burst();
        }
        // Waiting closes the input, which ends the command.
        assert!(self.child.wait().expect("the producer ends").success());
        self.produced
    }

    /// Writes a burst of records, and waits for their acknowledgements.
    fn burst(&mut self) {
        let first = self.produced.acknowledged.len() + 1;
        let lines = first..first + BURST;
        let input: String = lines.clone().map(|line| format!("{line}:{}-{line}\n", self.number)).collect();
        let started = Instant::now();
        self.child.stdin.as_mut().expect("stdin is piped").write_all(input.as_bytes()).expect("the producer reads");

        for line in lines {
            let receipt = self.receipts.next().and_then(Result::ok).unwrap_or_default();
            let Some(place) = receipt.strip_prefix(&format!("{line} ")) else {
                panic!("producer {} gave up at line {line}: {receipt}", self.number);
            };
            self.produced.acknowledged.push(Record::parse(&format!("{place} {}-{line}", self.number)));
        }
        self.produced.longest_wait = self.produced.longest_wait.max(started.elapsed());
    }
}

fn read_back(bootstrap: &str) -> Vec<Record> {
    let mut kcat = Command::new("timeout");
    kcat.args([READ_WITHIN_SECONDS, "kcat", "-C", "-b", bootstrap, "-t", TOPIC, "-o", "beginning", "-e", "-q"]);
    let read = kcat.args(["-f", "%p %o %s\n"]).output().expect("timeout runs");
    assert!(read.status.success(), "kcat: {}", String::from_utf8_lossy(&read.stderr));
    String::from_utf8_lossy(&read.stdout).lines().map(Record::parse).collect()
}
