//! The handshake between nodes: the caller's opening, the called node's opening and proof, the caller's proof, the
//! verdict. From peer format 17 the starts on each side's folder follow the caller's proof and a good verdict.
//! A refusal carries its reason. Invariant: a node without the cluster's secret learns nothing but a hello.
use std::io;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use model::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use storage::runs::Start;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::directory::{Directory, Refusal};
use super::messages::format14::Opening14;
use super::opening::Opening;
use super::proof::{Proof, Side, transcript};
use crate::seams::formats::{BASELINE, HELLO, NAMED};

pub use super::opening::{Hello, Lane};

/// Opens every hello.
const MAGIC: &[u8; 4] = b"FLTP";
/// Bytes of a hello or its answer, at most.
const HELLO_BYTES_MAX: usize = 4096;
/// The time limit of the whole handshake.
pub const HELLO_DEADLINE: Duration = Duration::from_secs(2);

/// The encoding of an [`Opening`] in one peer format.
trait OpeningFormat: Clone + Serialize + DeserializeOwned + From<Opening> + Into<Opening> {
    const FORMAT: u16;

    fn of(directory: &Directory, lane: Lane) -> Self {
        Opening { hello: directory.hello(lane), nonce: rand::random() }.into()
    }
}

impl OpeningFormat for Opening {
    const FORMAT: u16 = HELLO;
}

impl OpeningFormat for Opening14 {
    const FORMAT: u16 = BASELINE;
}

/// The called side's opening and proof, or why it does not speak this format.
type Answer<O> = Result<(O, Proof), String>;

/// Whether the caller may go on.
type Verdict = Result<(), Refusal>;

/// What both sides say when a proof is wrong.
const OTHER_SECRET: &str = "the two nodes have different secrets: cluster.secret must be the same on all nodes";

/// The other side says hello in another peer format.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the other node speaks peer format {theirs}, this one {ours}")]
pub struct OtherFormat {
    pub theirs: u16,
    ours: u16,
}

impl OtherFormat {
    /// The other side's format, if a format mismatch ended the connection.
    pub fn of(error: &io::Error) -> Option<u16> {
        error.get_ref().and_then(|error| error.downcast_ref::<Self>()).map(|other| other.theirs)
    }
}

/// The caller's side of the handshake, in the given peer format. With `expected`, any other node is refused.
///
/// # Errors
/// The connection fails, [`OtherFormat`], or either side refuses.
pub async fn call<S: AsyncRead + AsyncWrite + Unpin>(
    io: &mut S,
    directory: &Directory,
    lane: Lane,
    expected: Option<NodeId>,
    format: u16,
) -> io::Result<Hello> {
    let (other, starts) = match format {
        BASELINE => in_time(introduce::<Opening14, _>(io, directory, lane)).await?,
        _ => in_time(introduce::<Opening, _>(io, directory, lane)).await?,
    };
    if expected.is_some_and(|expected| expected != other.node) {
        return Err(refused(&format!(
            "this address is node {}, not node {}",
            other.node,
            expected.unwrap_or(other.node)
        )));
    }
    let other = Hello { lane, ..other };
    directory.admit(&other, &starts).map_err(|refusal| refused(&refusal.to_string()))?;
    Ok(other)
}

async fn introduce<O: OpeningFormat, S: AsyncRead + AsyncWrite + Unpin>(
    io: &mut S,
    directory: &Directory,
    lane: Lane,
) -> io::Result<(Hello, Vec<Start>)> {
    let mine = O::of(directory, lane);
    write(io, O::FORMAT, &mine).await?;
    let (theirs, proof) = read::<Answer<O>>(io, O::FORMAT).await?.map_err(|reason| refused(&reason))?;
    let openings = transcript(&mine, &theirs);
    if !proof.holds(directory.secret(), Side::Called, &openings) {
        return Err(refused(OTHER_SECRET));
    }

    let hello = Into::<Opening>::into(theirs).hello;
    write(io, O::FORMAT, &Proof::of(directory.secret(), Side::Caller, &openings)).await?;
    write_starts(io, directory, &hello).await?;

    if let Err(refusal) = read::<Verdict>(io, O::FORMAT).await? {
        match &refusal {
            Refusal::OldCopy(reason) => directory.condemn(reason.clone()),
            Refusal::Forked(reason) => directory.note_fork(&hello, reason),
            Refusal::Stranger(_) => {}
        }
        return Err(refused(&refusal.to_string()));
    }
    let starts = read_starts(io, directory, &hello).await?;
    Ok((hello, starts))
}

async fn write_starts(io: &mut (impl AsyncWrite + Unpin), directory: &Directory, other: &Hello) -> io::Result<()> {
    if directory.format_with(other) >= NAMED { write(io, NAMED, &directory.starts()).await } else { Ok(()) }
}

async fn read_starts(
    io: &mut (impl AsyncRead + Unpin),
    directory: &Directory,
    other: &Hello,
) -> io::Result<Vec<Start>> {
    if directory.format_with(other) >= NAMED { read(io, NAMED).await } else { Ok(Vec::new()) }
}

/// The called side of the handshake, in the caller's format.
///
/// # Errors
/// The connection fails, the bytes are no hello, or this node refuses the caller.
pub async fn answer<S: AsyncRead + AsyncWrite + Unpin>(io: &mut S, directory: &Directory) -> io::Result<Hello> {
    in_time(async {
        let (format, body) = read_any(io).await?;
        let newest = directory.formats().newest.min(HELLO);
        match format {
            BASELINE => receive::<Opening14, _>(io, directory, &body).await,
            HELLO if newest == HELLO => receive::<Opening, _>(io, directory, &body).await,
            theirs => {
                let other = OtherFormat { theirs, ours: newest };
                write(io, newest, &Answer::<Opening>::Err(other.to_string())).await?;
                Err(io::Error::new(io::ErrorKind::Unsupported, other))
            }
        }
    })
    .await
}

async fn receive<O: OpeningFormat, S: AsyncRead + AsyncWrite + Unpin>(
    io: &mut S,
    directory: &Directory,
    opening: &[u8],
) -> io::Result<Hello> {
    let theirs: O = decode(opening)?;
    let hello = Into::<Opening>::into(theirs.clone()).hello;
    let mine = O::of(directory, hello.lane);
    let openings = transcript(&theirs, &mine);
    let proof = Proof::of(directory.secret(), Side::Called, &openings);
    write(io, O::FORMAT, &Answer::Ok((mine, proof))).await?;
    let proof = read::<Proof>(io, O::FORMAT).await.map_err(|error| match error.kind() {
        // The caller checks this node's proof first, and hangs up without a word if the proof is wrong.
        io::ErrorKind::UnexpectedEof => {
            refused(&format!("node {} hung up in the handshake; if that repeats, {OTHER_SECRET}", hello.node))
        }
        _ => error,
    })?;
    let verdict = match proof.holds(directory.secret(), Side::Caller, &openings) {
        true => directory.admit(&hello, &read_starts(io, directory, &hello).await?),
        false => Err(Refusal::Stranger(OTHER_SECRET.to_owned())),
    };
    write::<Verdict>(io, O::FORMAT, &verdict).await?;
    verdict.map_err(|refusal| refused(&refusal.to_string()))?;

    write_starts(io, directory, &hello).await?;
    Ok(hello)
}

async fn in_time<T>(talk: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(HELLO_DEADLINE, talk).await.map_err(|_| io::ErrorKind::TimedOut)?
}

fn refused(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason.to_owned())
}

fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

async fn write<T: Serialize>(io: &mut (impl AsyncWrite + Unpin), format: u16, message: &T) -> io::Result<()> {
    let body = storage::codec::encode(message);
    let mut bytes = BytesMut::with_capacity(8 + body.len());
    bytes.put_slice(MAGIC);
    bytes.put_u16_le(format);
    bytes.put_u16_le(u16::try_from(body.len()).map_err(|_| io::ErrorKind::InvalidData)?);
    bytes.put_slice(&body);
    io.write_all(&bytes).await?;
    io.flush().await
}

/// The format of the next message, and its bytes.
async fn read_any(io: &mut (impl AsyncRead + Unpin)) -> io::Result<(u16, Vec<u8>)> {
    let mut start = [0; 8];
    io.read_exact(&mut start).await?;
    let [m0, m1, m2, m3, f0, f1, l0, l1] = start;
    if &[m0, m1, m2, m3] != MAGIC {
        return Err(invalid("not a flotilla node"));
    }
    let length = usize::from(u16::from_le_bytes([l0, l1]));
    if length > HELLO_BYTES_MAX {
        return Err(invalid("hello is too long"));
    }
    let mut body = vec![0; length];
    io.read_exact(&mut body).await?;
    Ok((u16::from_le_bytes([f0, f1]), body))
}

async fn read<T: DeserializeOwned>(io: &mut (impl AsyncRead + Unpin), format: u16) -> io::Result<T> {
    let (theirs, body) = read_any(io).await?;
    if theirs != format {
        return Err(io::Error::new(io::ErrorKind::Unsupported, OtherFormat { theirs, ours: format }));
    }
    decode(&body)
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> io::Result<T> {
    storage::codec::decode(body, HELLO_BYTES_MAX).map_err(invalid)
}

#[cfg(test)]
mod golden_tests;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use model::StoreId;
    use storage::engine::sim::SimDisk;
    use storage::{Engine, Op, Table};

    use super::super::directory::Member;
    use super::*;
    use crate::config::Secret;
    use crate::seams::formats::Formats;

    fn directory(node: u32, store: u64, cluster: Option<&str>) -> Directory {
        let directory = Directory::new(NodeId(node), StoreId(store), 1);
        if let Some(cluster) = cluster {
            directory.set_cluster(cluster.to_owned());
        }
        directory.learn((1..=3).map(|id| Member {
            node: NodeId(id),
            store: StoreId(u64::from(id) * 10),
            address: format!("n{id}:1"),
        }));
        directory
    }

    fn directory_of(node: u32) -> Directory {
        directory(node, u64::from(node) * 10, Some("c"))
    }

    async fn meet(caller: Directory, called: Directory, lane: Lane) -> (io::Result<Hello>, io::Result<Hello>) {
        let (mut near, mut far) = tokio::io::duplex(4096);
        let expected = Some(called.node());
        tokio::join!(call(&mut near, &caller, lane, expected, HELLO), answer(&mut far, &called))
    }

    #[tokio::test]
    async fn members_meet() {
        let (near, far) = meet(directory(1, 10, Some("c")), directory(2, 20, Some("c")), Lane::Append).await;
        assert_eq!(near.unwrap().node, NodeId(2));
        assert_eq!(far.unwrap().lane, Lane::Append);
    }

    #[tokio::test]
    async fn strangers_are_refused_in_words() {
        let cases = [
            (directory(1, 10, Some("other")), Lane::Control, "belongs to cluster other"),
            (directory(1, 11, Some("c")), Lane::Append, "wiped or exchanged"),
            (directory(9, 90, Some("c")), Lane::Append, "not registered"),
            (directory(2, 77, Some("c")), Lane::Bootstrap, "this node's own"),
        ];
        for (caller, lane, reason) in cases {
            let (near, far) = meet(caller, directory(2, 20, Some("c")), lane).await;
            assert!(far.unwrap_err().to_string().contains(reason));
            assert!(near.unwrap_err().to_string().contains(reason), "{reason}");
        }
        let (near, far) = meet(directory(9, 90, None), directory(2, 20, Some("c")), Lane::Bootstrap).await;
        assert!(near.is_ok() && far.is_ok());
    }

    /// The whole cluster moved; the registrations know it only once their leader can be reached at its new address.
    #[tokio::test]
    async fn a_member_that_moved_is_called_where_it_says_it_is() {
        let (moved, leader) = (directory(1, 10, Some("c")), directory(2, 20, Some("c")));
        moved.set_address("elsewhere:7".to_owned());
        let old = leader.members();
        let (mut near, mut far) = tokio::io::duplex(4096);
        let (called, answered) =
            tokio::join!(call(&mut near, &moved, Lane::Bootstrap, None, HELLO), answer(&mut far, &leader));
        assert!(called.is_ok() && answered.is_ok());
        assert_eq!(leader.address(NodeId(1)).as_deref(), Some("elsewhere:7"));
        leader.learn(old);
        assert_eq!(leader.address(NodeId(1)).as_deref(), Some("elsewhere:7"), "an old registration came later");
        assert_eq!(moved.address(NodeId(2)).as_deref(), Some("n2:1"), "a node that names no address keeps its own");
        leader.hear(NodeId(1), StoreId(11), "thief:1".to_owned());
        assert_eq!(leader.address(NodeId(1)).as_deref(), Some("elsewhere:7"));
    }

    #[tokio::test]
    async fn an_old_copy_of_a_disk_is_refused_with_the_reason() {
        let disk = SimDisk::new(1);
        let write = |count| {
            let op = |_| Op::Put { table: Table::Meta, key: Bytes::from_static(b"key"), parts: Vec::new() };
            (0..count).for_each(|at| disk.open().write(&[op(at)], true).unwrap());
        };
        let start = |boot| {
            let directory = Directory::new(NodeId(1), StoreId(10), boot).with_disk(disk.open());
            directory.set_cluster("c".to_owned());
            directory.learn(directory_of(2).members());
            directory
        };
        let called = directory_of(2);
        let meet = async |caller: &Directory| {
            let (mut near, mut far) = tokio::io::duplex(4096);
            tokio::join!(call(&mut near, caller, Lane::Append, Some(NodeId(2)), HELLO), answer(&mut far, &called)).0
        };
        write(3);
        disk.backup();
        assert!(meet(&start(1)).await.is_ok());
        write(2);
        called.record_synced(NodeId(1), StoreId(10), disk.open().synced());
        assert!(meet(&start(2)).await.is_ok(), "a restart has all that was synced");
        assert!(disk.restore());
        let old = start(3);
        assert!(meet(&old).await.unwrap_err().to_string().contains("old copy"));
        assert!(old.condemned().await.contains("up to write 5"));
        write(2);
        assert!(meet(&start(4)).await.is_ok(), "the right disk is back");
    }

    #[tokio::test]
    async fn only_nodes_that_share_the_secret_can_connect() {
        let with = |node, text| directory(node, u64::from(node) * 10, Some("c")).with_secret(Secret::new(text));
        let (near, far) = meet(with(1, "a shared secret"), with(2, "a shared secret"), Lane::Append).await;
        assert_eq!((near.unwrap().node, far.unwrap().node), (NodeId(2), NodeId(1)));
        for (caller, called) in [("another one", "a shared secret"), ("", "a shared secret"), ("a shared secret", "")] {
            for lane in [Lane::Append, Lane::Control, Lane::Bootstrap] {
                let (near, far) = meet(with(1, caller), with(2, called), lane).await;
                assert!(near.unwrap_err().to_string().contains("cluster.secret"));
                assert!(far.is_err(), "{caller:?} spoke to {called:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_caller_without_a_proof_of_its_own_is_refused() {
        let called = directory(2, 20, Some("c")).with_secret(Secret::new("a shared secret"));
        let caller = directory(1, 10, Some("c"));
        let (mut near, mut far) = tokio::io::duplex(4096);
        let forging = async {
            let mine = Opening::of(&caller, Lane::Append);
            write(&mut near, HELLO, &mine).await.unwrap();
            let (theirs, proof) = read::<Answer<Opening>>(&mut near, HELLO).await.unwrap().unwrap();
            assert_eq!(theirs.hello.node, NodeId(2));
            write(&mut near, HELLO, &proof).await.unwrap();
            read::<Verdict>(&mut near, HELLO).await.unwrap()
        };
        let (verdict, heard) = tokio::join!(forging, answer(&mut far, &called));
        assert_eq!(verdict, Err(Refusal::Stranger(OTHER_SECRET.to_owned())), "its own proof sent back");
        assert!(heard.is_err());
    }

    #[tokio::test]
    async fn noise_and_newer_formats_end_the_connection() {
        let (mut near, mut far) = tokio::io::duplex(4096);
        near.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        assert_eq!(answer(&mut far, &directory(2, 20, None)).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        let (mut near, mut far) = tokio::io::duplex(4096);
        let newer = HELLO + 1;
        near.write_all(&[&MAGIC[..], &newer.to_le_bytes(), &[0, 0]].concat()).await.unwrap();
        let error = answer(&mut far, &directory(2, 20, None)).await.unwrap_err();
        assert!(error.to_string().contains(&format!("peer format {newer}")));
    }

    #[tokio::test]
    async fn builds_of_two_releases_meet_until_the_cluster_stores_what_the_older_does_not_know() {
        let first = || directory_of(1).with_formats(Formats::BASELINE);
        let second = directory_of(2);
        let meet = async |caller: &Directory, called: &Directory, format| {
            let (mut near, mut far) = tokio::io::duplex(4096);
            tokio::join!(call(&mut near, caller, Lane::Append, None, format), answer(&mut far, called)).0
        };
        let refused = meet(&second, &first(), HELLO).await.unwrap_err();
        assert_eq!(OtherFormat::of(&refused), Some(BASELINE), "{refused}");
        assert_eq!(meet(&second, &first(), BASELINE).await.unwrap().formats, Formats::BASELINE);
        assert_eq!(second.storage_known_by(NodeId(1), StoreId(10)), Some(1));
        assert_eq!(meet(&first(), &second, BASELINE).await.unwrap().node, NodeId(2));
        second.set_storage(2);
        for refused in [meet(&first(), &second, BASELINE).await, meet(&second, &first(), BASELINE).await] {
            let reason = refused.unwrap_err().to_string();
            assert!(reason.contains("build of node 1 knows levels up to 1: start a newer build there"), "{reason}");
        }
        meet(&directory_of(1), &second, HELLO).await.expect("the node has been upgraded");
        assert_eq!(second.storage_known_by(NodeId(1), StoreId(10)), Some(Formats::OURS.storage));
    }
}
