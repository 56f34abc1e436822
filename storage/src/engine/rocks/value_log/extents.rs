//! The rows that record which logs have values in which files. A row's key is the owner followed by the file number.

use rocksdb::DB;
use serde::{Deserialize, Serialize};

use super::super::database::{EXTENTS, error, first_key, handle, owner, owner_end, rows};
use crate::{Error, codec};

/// The size limit of a row.
const ROW_BYTES_MAX: usize = 1_024;

/// The values of one group's log in one file. Their keys lie in `first..=last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extent {
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    /// Includes deleted values.
    pub(super) bytes: u64,
}

pub(super) fn row_key(number: u64, owner: &[u8]) -> Vec<u8> {
    [owner, &number.to_be_bytes()].concat()
}

fn parse_key(key: &[u8]) -> Result<(&[u8], u64), Error> {
    let invalid = || Error::Corrupt(format!("invalid key of {} bytes", key.len()));
    let (owner, number) = key.split_last_chunk().ok_or_else(invalid)?;
    Ok((owner, u64::from_be_bytes(*number)))
}

pub(super) fn get(db: &DB, number: u64, owner: &[u8]) -> Result<Option<Extent>, Error> {
    let row = db.get_pinned_cf(handle(db, EXTENTS)?, row_key(number, owner)).map_err(error)?;
    row.map(|row| codec::decode(&row, ROW_BYTES_MAX)).transpose()
}

/// The extents of the logs that have keys in `from..=to`, each with its file number.
pub(super) fn scan<'a>(
    db: &'a DB,
    from: &[u8],
    to: &[u8],
) -> Result<impl Iterator<Item = Result<(u64, Extent), Error>> + use<'a>, Error> {
    Ok(rows(db, EXTENTS, owner(from), &owner_end(to))?.map(|row| {
        let (key, value) = row?;
        Ok((parse_key(&key)?.1, codec::decode(&value, ROW_BYTES_MAX)?))
    }))
}

/// The owners of those extents.
pub(super) fn owners(db: &DB, from: &[u8], to: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let mut owners = Vec::new();
    let mut from = owner(from).to_vec();
    while let Some(key) = first_key(db, EXTENTS, &from, &owner_end(to))? {
        let (owner, _) = parse_key(&key)?;
        from = owner_end(owner);
        owners.push(owner.to_vec());
    }
    Ok(owners)
}
