//! The keys of the rows of a stream and its named cursors. The order of variants is on disk.

use serde::{Deserialize, Serialize};

use super::Id;
use crate::cursor::ackset;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Key {
    Head,
    /// The run of ids that begins at this offset.
    Run(i64),
    /// A chunk of removed offsets.
    Gone(i64),
    /// The record of a deduplication key.
    Original(u128),
    /// The bytes of all entries of commands.
    Cost,
    /// Those bytes when the log ended at this offset.
    Sample(i64),
    /// A part of the cursor with this number.
    Cursor(u32, Part),
    Keeping,
    /// The block of sizes that begins at this offset.
    Block(i64),
    /// The key of the record at this offset.
    Indexed(i64),
    Upgraded,
    /// The page of records' sizes that begins at this offset.
    Sizes(i64),
    /// The reader with this number, and its position.
    Reader(u64),
    ReaderAt(u64),
    /// The deadline of this generation.
    Deadline(u64),
    Ledger(LedgerKey),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LedgerKey {
    Head,
    /// The account of the cursor with this number.
    Account(u32),
    /// A page of that cursor's marks.
    Marks(u32, i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    Identity,
    Progress,
    Consumer(u64),
    /// The run of pending messages whose base has this id.
    Owner(Id),
    /// A chunk of dead offsets.
    Died(i64),
    Set(ackset::Key),
    Delivered,
}

impl Key {
    /// Appends the key's unique encoding to `out`. The kind numbers are on disk and never change meaning.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let mut of = |kind: u8, bytes: &[u8]| {
            out.push(kind);
            out.extend(bytes);
        };
        match *self {
            Key::Head => of(0, &[]),
            Key::Run(offset) => of(1, &offset.to_be_bytes()),
            Key::Gone(chunk) => of(2, &chunk.to_be_bytes()),
            Key::Original(key) => of(3, &key.to_be_bytes()),
            Key::Cost => of(4, &[]),
            Key::Sample(offset) => of(5, &offset.to_be_bytes()),
            Key::Cursor(number, part) => {
                of(6, &number.to_be_bytes());
                match part {
                    Part::Identity => of(0, &[]),
                    Part::Progress => of(1, &[]),
                    Part::Consumer(number) => of(2, &number.to_be_bytes()),
                    Part::Owner(id) => of(3, &id.number().to_be_bytes()),
                    Part::Died(chunk) => of(4, &chunk.to_be_bytes()),
                    Part::Set(key) => {
                        of(5, &[]);
                        key.write(out);
                    }
                    Part::Delivered => of(6, &[]),
                }
            }
            Key::Keeping => of(7, &[]),
            Key::Block(offset) => of(8, &offset.to_be_bytes()),
            Key::Indexed(offset) => of(9, &offset.to_be_bytes()),
            Key::Upgraded => of(10, &[]),
            Key::Sizes(offset) => of(11, &offset.to_be_bytes()),
            Key::Reader(number) => of(12, &number.to_be_bytes()),
            Key::ReaderAt(number) => of(13, &number.to_be_bytes()),
            Key::Deadline(generation) => of(14, &generation.to_be_bytes()),
            Key::Ledger(LedgerKey::Head) => of(15, &[]),
            Key::Ledger(LedgerKey::Account(number)) => of(16, &number.to_be_bytes()),
            Key::Ledger(LedgerKey::Marks(number, page)) => {
                of(17, &number.to_be_bytes());
                of(0, &page.to_be_bytes());
            }
        }
    }
}
