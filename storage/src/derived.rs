//! Rows that a node derives from a replica's log, such as an index. Their writer chooses keys and values, and can reach
//! no other row. They are never synced by themselves, and go with their group.
//! An older build ignores them, and leaves them when it destroys a group; so their writer records whose they are.

use bytes::Bytes;
use model::GroupId;

use crate::committer::{Change, Done};
use crate::damage::CheckedEngine;
use crate::engine::{Engine, Op, Rows, ScanLimit, Table};
use crate::{Error, Reader, RowKind, Writer, keys};

/// The bytes of one scan: too few for the engine to read ahead.
const SCAN_BYTES: usize = 128 << 10;

/// One atomic change of a group's derived rows.
#[derive(Debug)]
pub enum DerivedChange {
    /// Keys and values, in order; `None` deletes the row.
    Rows(Vec<(Vec<u8>, Option<Bytes>)>),
    /// Deletes all rows.
    Clear,
}

/// The derived rows of one group. Reads block on the device, and two of them may see different moments.
pub struct DerivedRows<'a> {
    engine: &'a CheckedEngine,
    group: GroupId,
}

impl DerivedRows<'_> {
    /// # Errors
    /// The engine's error.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.engine.row(self.group, keys::derived(self.group, key))
    }

    /// Up to `count` rows of `from..to`, and fewer if they are large; none only if there is none.
    ///
    /// # Errors
    /// The engine's error.
    pub fn scan(&self, from: &[u8], to: &[u8], count: usize, reverse: bool) -> Result<Rows, Error> {
        if from >= to {
            return Ok(Rows::new());
        }
        let [from, to] = [from, to].map(|key| keys::derived(self.group, key));
        let limit = ScanLimit { bytes: SCAN_BYTES, rows: count };
        let rows = self.engine.rows(Some(self.group), from, to, limit, reverse)?;
        rows.into_iter().map(|(key, value)| Ok((keys::parse_meta(&key)?.1, value))).collect()
    }
}

impl Reader {
    /// Runs `read` on the engine's blocking pool.
    ///
    /// # Errors
    /// That of `read`, or `Closed` while the engine shuts down.
    pub async fn derived<T: Send + 'static>(
        &self,
        group: GroupId,
        read: impl FnOnce(&DerivedRows<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.blocking(move |engine| read(&DerivedRows { engine, group })).await?
    }
}

impl Writer {
    /// `Reader` sees the change at `done`. A crash may lose it, and then loses all later changes too.
    pub fn change_derived(&self, group: GroupId, change: DerivedChange, done: Done) {
        let ops = match change {
            DerivedChange::Rows(rows) => {
                rows.into_iter().map(|(key, value)| Op::row(keys::derived(group, &key), value)).collect()
            }
            DerivedChange::Clear => vec![clear(group)],
        };
        if let Err((done, closed)) = self.queue().submit(Change::Ops { ops, sync: false, reclaim: None }, done) {
            done(Err(closed));
        }
    }
}

fn clear(group: GroupId) -> Op {
    Op::DeleteRange { table: Table::Meta, from: keys::derived(group, &[]), to: keys::derived_end(group) }
}

/// Deletes the derived rows of the groups that have no replica here.
pub(crate) fn clear_orphans(engine: &dyn Engine) -> Result<(), Error> {
    let one = ScanLimit { bytes: 0, rows: 1 };
    let end = keys::derived_end(GroupId(u32::MAX));
    let mut from = keys::derived(GroupId(0), &[]);
    while let Some((key, _)) = engine.scan(Table::Meta, &from, &end, one, false)?.pop() {
        let (group, _) = keys::parse_meta(&key)?;
        if engine.get(Table::Meta, &keys::meta(RowKind::Local, group, &[]))?.is_none() {
            engine.write(&[clear(group)], false)?;
        }
        from = keys::derived_end(group);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::engine::sim::SimDisk;
    use crate::{Options, Row};

    async fn written(write: impl FnOnce(Done)) {
        let (done, result) = oneshot::channel();
        write(Box::new(|result| drop(done.send(result))));
        result.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn derived_rows_go_with_their_group_even_if_an_older_build_destroys_it() {
        let engine = SimDisk::new(1).open();
        let (writer, _reader) = crate::open(engine.clone(), Options::default()).unwrap();
        let value = || Some(Bytes::from_static(b"value"));
        let [destroyed, orphaned, kept] = [1, 2, 3].map(GroupId);
        let owner = Row { group: kept, kind: RowKind::Local, suffix: Bytes::new(), value: value() };
        written(|done| writer.put(vec![owner], done)).await;
        for group in [destroyed, orphaned, kept] {
            written(|done| writer.change_derived(group, DerivedChange::Rows(vec![(vec![7], value())]), done)).await;
        }
        let has_row = |group| engine.get(Table::Meta, &keys::derived(group, &[7])).unwrap().is_some();

        written(|done| writer.destroy(destroyed, done)).await;
        assert_eq!([destroyed, orphaned, kept].map(has_row), [false, true, true]);
        clear_orphans(engine.as_ref()).unwrap();
        assert_eq!([destroyed, orphaned, kept].map(has_row), [false, false, true]);
    }
}
