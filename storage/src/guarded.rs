//! The engine for the few rows that a running node writes beside the committer, such as the directory's storage level.
//! Invariant: a failed sync closes the committer, since a later sync may then succeed and store nothing.

use std::sync::Arc;

use bytes::Bytes;

use crate::committer::Queue;
use crate::engine::{BoxFuture, DiskUsage, Engine, Op, Rows, ScanLimit, Table};
use crate::{Closed, Committer, Error, Writer};

struct Guarded {
    engine: Arc<dyn Engine>,
    queue: Arc<Queue>,
}

impl Writer {
    /// The store's `engine` for writes beside this writer's. A sync that fails there closes the store.
    pub fn guard(&self, engine: Arc<dyn Engine>) -> Arc<dyn Engine> {
        Arc::new(Guarded { engine, queue: self.queue() })
    }
}

impl Guarded {
    fn close(&self, error: &Error) {
        self.queue.close(Closed::new(error.to_string()));
    }
}

impl Engine for Guarded {
    fn write(&self, ops: &[Op], sync: bool) -> Result<(), Error> {
        self.queue.stats.direct_write.start();
        let written = self.engine.write(ops, sync);
        self.queue.stats.direct_write.stop();
        if sync { written.inspect_err(|error| self.close(error)) } else { written }
    }

    fn sync(&self) -> Result<(), Error> {
        self.engine.sync().inspect_err(|error| self.close(error))
    }

    fn synced(&self) -> u64 {
        self.engine.synced()
    }

    fn place(&self) -> u64 {
        self.engine.place()
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.engine.get(table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], limit: ScanLimit, reverse: bool) -> Result<Rows, Error> {
        self.engine.scan(table, from, to, limit, reverse)
    }

    fn check_device(&self) -> Result<(), Error> {
        self.engine.check_device()
    }

    fn take_suspect_keys(&self) -> Vec<Vec<u8>> {
        self.engine.take_suspect_keys()
    }

    fn run(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        self.engine.run(job)
    }

    fn run_housekeeping(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        self.engine.run_housekeeping(job)
    }

    fn drive(self: Arc<Self>, committer: Committer) {
        self.engine.clone().drive(committer);
    }

    fn reclaim(&self, table: Table, from: Bytes, to: Bytes) {
        self.engine.reclaim(table, from, to);
    }

    fn disk_usage(&self) -> Result<DiskUsage, Error> {
        self.engine.disk_usage()
    }

    fn disk_free(&self) -> Result<u64, Error> {
        self.engine.disk_free()
    }

    fn disk_size(&self) -> Result<u64, Error> {
        self.engine.disk_size()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.engine.unflushed_bytes()
    }

    fn file_system(&self) -> Option<u64> {
        self.engine.file_system()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use model::GroupId;
    use model::command::Payload;
    use tokio::sync::oneshot;

    use crate::engine::sim::SimDisk;
    use crate::{LogEntry, Options};

    #[tokio::test(start_paused = true)]
    async fn a_failed_sync_beside_the_committer_fails_the_append_that_is_being_synced() {
        let disk = SimDisk::new(1);
        disk.set_sync_min(Duration::from_millis(10));
        let engine = disk.open();
        let (writer, _reader) = crate::open(engine.clone(), Options::default()).unwrap();
        let (done, appended) = oneshot::channel();
        let entry = LogEntry { index: 1, term: 1, payload: Payload::blank(0) };
        writer.append(GroupId(1), vec![entry], Box::new(|result| drop(done.send(result))));
        tokio::time::sleep(Duration::from_millis(5)).await;

        disk.fail_next_sync();
        assert!(writer.guard(engine).write(&[], true).is_err());
        assert!(appended.await.unwrap().is_err());
        assert!(writer.closed().borrow().is_some());
    }
}
