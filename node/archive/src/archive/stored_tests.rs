//! The stored format on a store in memory: what the tests share.

mod encoding;
mod histories;
mod pruning;
mod reading;
mod transfers;

use std::collections::BTreeMap;
use std::sync::Arc;

use model::GroupId;
use node_base::platform::{MemoryStore, ObjectStore};

use super::names::Name;
use super::place::MARKER;
use super::{Archive, Chain, FormatError, Listing, PointName};
use crate::backup::{Copied, CopiedGroup, Held, LeftOut, Piece, Sink};

const CLUSTER: &str = "cluster";
const A: GroupId = GroupId(1024);
const B: GroupId = GroupId(1025);

fn adds(group: GroupId, frames: impl AsRef<[u8]>) -> Piece {
    let frames = frames.as_ref().to_vec().into();
    Piece { group, frames, replaces: false, is_lasting: true }
}

fn replaces(group: GroupId, frames: impl AsRef<[u8]>) -> Piece {
    Piece { replaces: true, ..adds(group, frames) }
}

/// Makes its point partial.
fn unconfirmed(piece: Piece) -> Piece {
    Piece { is_lasting: false, ..piece }
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    rand::fill(&mut noise[..]);
    noise
}

struct Place {
    store: MemoryStore,
    archive: Archive,
}

impl Place {
    fn new() -> Self {
        let store = MemoryStore::default();
        Self { archive: Archive::new(Arc::new(store.clone()), None), store }
    }

    async fn list(&self) -> Listing {
        self.archive.list(CLUSTER).await.unwrap()
    }

    async fn names(&self) -> Vec<String> {
        let names = self.store.list("").await.unwrap().into_iter().map(|object| object.name);
        names.filter(|name| name != MARKER).collect()
    }

    async fn begin(&self) -> Chain {
        self.archive.mark().await.unwrap();
        self.archive.begin(&self.list().await)
    }

    /// A copy that gives `pieces`, and in which no group has ended.
    async fn copy(&self, chain: &Chain, wall_ms: i64, pieces: Vec<Piece>) -> Result<Option<Chain>, FormatError> {
        let mut writer = self.archive.writer(chain)?;
        let mut copied = Copied { wall_ms, ..Copied::default() };
        for (group, held) in writer.held() {
            copied.groups.insert(group, CopiedGroup { name: group.to_string(), held: Some(held) });
        }
        for piece in pieces {
            let name = piece.group.to_string();
            let group = copied.groups.entry(piece.group).or_insert(CopiedGroup { name: name.clone(), held: None });
            if piece.is_lasting {
                group.held = Some(Held { index: wall_ms as u64, digest: 7 });
            } else {
                copied.left_out.insert(piece.group, LeftOut { name, reason: "down".to_owned(), has_older_copy: true });
            }
            writer.write(piece).await?;
        }
        writer.store(&copied).await
    }

    async fn point(&self, chain: &mut Chain, wall_ms: i64, pieces: Vec<Piece>) -> PointName {
        *chain = self.copy(chain, wall_ms, pieces).await.unwrap().unwrap();
        chain.last.clone().unwrap()
    }

    /// A generation with a point at each of the times.
    async fn generation(&self, times: &[i64]) -> Chain {
        let mut chain = self.begin().await;
        for &wall_ms in times {
            self.point(&mut chain, wall_ms, vec![adds(A, "a")]).await;
        }
        chain
    }

    async fn read(&self, point: &PointName) -> Result<BTreeMap<GroupId, Vec<u8>>, FormatError> {
        let mut copies: BTreeMap<GroupId, Vec<u8>> = BTreeMap::new();
        let mut take = |group: GroupId, frames: &[u8]| -> Result<(), FormatError> {
            copies.entry(group).or_default().extend_from_slice(frames);
            Ok(())
        };
        self.archive.read_back(&self.list().await, point, &mut take, &|_| ()).await?;
        Ok(copies)
    }

    /// The copies of all groups, with a space between them.
    async fn text(&self, point: &PointName) -> String {
        String::from_utf8(Vec::from_iter(self.read(point).await.unwrap().into_values()).join(&b' ')).unwrap()
    }

    async fn damage(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.store.get(name, 0..u64::MAX).await.unwrap().to_vec();
        change(&mut bytes);
        self.store.put(name, bytes.into()).await.unwrap();
    }
}

fn pack_of(point: &PointName) -> String {
    point.generation.pack(point.id, 0)
}

fn is_point(name: &str) -> bool {
    matches!(Name::parse(name), Some(Name::Point(_)))
}
