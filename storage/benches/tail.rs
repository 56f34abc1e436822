//! What the tail cache costs: entries on their way into it, and reads that it answers.
//! `cargo bench -p storage --bench tail`.
#![allow(clippy::disallowed_methods, reason = "measures real time")]

use bytes::Bytes;
use divan::{Bencher, counter::BytesCount};
use model::GroupId;
use model::command::Payload;
use storage::engine::sim::SimDisk;
use storage::{LogEntry, Options, Reader, Writer};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

const GROUP: GroupId = GroupId(1024);
/// Entries at once, and bytes of each.
const FORMS: [Form; 3] =
    [Form { count: 1, bytes: 100 }, Form { count: 1, bytes: 16 << 10 }, Form { count: 64, bytes: 16 << 10 }];

#[derive(Clone, Copy, Debug)]
struct Form {
    count: u64,
    bytes: usize,
}

fn main() {
    divan::main();
}

/// A store that keeps nothing on a device.
fn store() -> (Runtime, Writer, Reader) {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let inside = runtime.enter();
    let (writer, reader) = storage::open(SimDisk::new(1).open(), Options::default()).expect("an empty store");
    drop(inside);
    (runtime, writer, reader)
}

fn append(runtime: &Runtime, writer: &Writer, first: u64, Form { count, bytes }: Form) {
    let payload = Payload::append(0, vec![Bytes::from(vec![7; bytes])]);
    let entries = (first..first + count).map(|index| LogEntry { index, term: 1, payload: payload.clone() });
    let (told, done) = oneshot::channel();
    writer.append(GROUP, entries.collect(), Box::new(|result| drop(told.send(result))));
    runtime.block_on(done).expect("an answer").expect("appended");
}

#[divan::bench(args = FORMS)]
fn read_cached(bencher: Bencher, form: Form) {
    let (runtime, writer, reader) = store();
    append(&runtime, &writer, 1, form);
    let read = || runtime.block_on(reader.entries(GROUP, 1, form.count + 1, usize::MAX)).expect("entries");
    bencher.counter(BytesCount::new(form.count as usize * form.bytes)).bench(read);
}

/// Each append is followed by a purge, so that the simulated disk does not grow.
#[divan::bench(args = FORMS)]
fn append_and_purge(bencher: Bencher, form: Form) {
    let (runtime, writer, _reader) = store();
    let mut next = 1;
    bencher.counter(BytesCount::new(form.count as usize * form.bytes)).bench_local(|| {
        append(&runtime, &writer, next, form);
        next += form.count;
        writer.purge(GROUP, next - 1, Vec::new(), Box::new(drop));
    });
}
