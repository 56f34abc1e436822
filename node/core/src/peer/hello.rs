//! The handshake between nodes: the caller's opening, the called node's opening and proof, the caller's proof, the
//! verdict. TLS begins before the caller's proof if the called node has a secret, and the starts on each side's folder
//! follow that proof and a good verdict. A refusal carries its reason.
//!
//! Two builds without a common peer format skip TLS and the starts, as every release does in that case, so that both
//! can read the verdict, which is always a refusal.
//!
//! Invariant: a node without the cluster's secret learns nothing but a hello.
use std::io;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use model::NodeId;
use model::planted::{self, Bug};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::runs::Start;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::directory::{Directory, PeerRejection, upgrade_advice};
use super::opening::Opening;
use super::proof::{Proof, transcript};
use crate::config::Secret;
use crate::seams::Stream;
use crate::seams::formats::{BASELINE, HELLO, NAMED};
use crate::seams::tls::Side;

pub use super::opening::{Hello, Lane};

/// Opens every hello.
const MAGIC: &[u8; 4] = b"FLTP";
/// Bytes of a hello or its answer, at most.
const HELLO_BYTES_MAX: usize = 4096;
/// The time limit of the whole handshake.
pub const HELLO_DEADLINE: Duration = Duration::from_secs(2);

impl Opening {
    fn of(directory: &Directory, lane: Lane) -> Self {
        Self { hello: directory.hello(lane), nonce: rand::random() }
    }
}

/// The called side's opening and proof, or why it does not speak this format.
type Answer = Result<(Opening, Proof), FormatRejection>;

/// Why the called node rejects the format of a hello. Every peer format encodes it as a plain string.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(transparent)]
#[error("{0}")]
struct FormatRejection(String);

/// Whether the caller may go on.
type Verdict = Result<(), PeerRejection>;

/// What both sides say when a proof is wrong.
const OTHER_SECRET: &str = "the two nodes have different secrets: cluster.secret must be the same on all nodes";
const RELAYED: &str =
    "peer authentication does not match the TLS session: a proxy or another device between the nodes intercepts TLS";
pub const NO_SECRET: &str = "the cluster requires authentication, so all its nodes need cluster.secret";

/// Why the other node's proof is rejected.
#[derive(Debug, thiserror::Error)]
enum ProofError {
    #[error("{NO_SECRET}")]
    SecretRequired,
    #[error("{OTHER_SECRET}")]
    WrongSecret,
}

/// The other side says hello in another peer format.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the other node uses peer format {theirs}, but this node uses {ours}")]
struct OtherFormat {
    theirs: u16,
    ours: u16,
}

/// The caller's side of the handshake. With `expected`, any other node is refused.
///
/// # Errors
/// The connection fails, or either side refuses.
pub async fn call(io: &mut Stream, directory: &Directory, lane: Lane, expected: Option<NodeId>) -> io::Result<Hello> {
    let (other, starts) = in_time(introduce(io, directory, lane)).await?;
    if expected.is_some_and(|expected| expected != other.node) {
        return Err(refused(&format!(
            "this address belongs to node {}, not node {}",
            other.node,
            expected.unwrap_or(other.node)
        )));
    }
    let other = Hello { lane, ..other };
    directory.admit(&other, &starts).map_err(|refusal| refused(&refusal.to_string()))?;
    Ok(other)
}

async fn introduce(io: &mut Stream, directory: &Directory, lane: Lane) -> io::Result<(Hello, Vec<Start>)> {
    let mine = Opening::of(directory, lane);
    write(io, HELLO, &mine).await?;
    let (theirs, proof) = read::<Answer>(io, HELLO).await?.map_err(|rejection| refused(&rejection.0))?;
    let mut covered = transcript(&mine, &theirs);
    let their_secret =
        proven(directory, &proof, Side::Called, &covered).map_err(|error| refused(&error.to_string()))?;

    let hello = theirs.hello;
    if is_encrypted(directory, &hello, their_secret) {
        covered.extend(io.encrypt(Side::Caller).await?);
        if !read::<Proof>(io, HELLO).await?.holds(their_secret, Side::Called, &covered) {
            return Err(refused(RELAYED));
        }
    }
    write(io, HELLO, &Proof::of(directory.secret(), Side::Caller, &covered)).await?;
    write_starts(io, directory, &hello).await?;

    // Without a common format there is no TLS, so the verdict could be forged and must have no effect.
    let verdict = read::<Verdict>(io, HELLO).await?;
    directory.format_with(&hello).map_err(|error| refused(&error.to_string()))?;
    if let Err(refusal) = verdict {
        match &refusal {
            PeerRejection::OldCopy(reason) => directory.condemn(reason.clone()),
            PeerRejection::Forked(reason) => directory.note_fork(&hello, reason),
            PeerRejection::Stranger(_) => {}
        }
        return Err(refused(&refusal.to_string()));
    }
    let starts = read_starts(io, directory, &hello).await?;
    Ok((hello, starts))
}

/// The secret that the other node has proven, or why it is refused.
fn proven<'a>(directory: &'a Directory, proof: &Proof, side: Side, covered: &[u8]) -> Result<&'a Secret, ProofError> {
    let holds = |secret: &&Secret| {
        proof.holds(secret, side, covered) || (side == Side::Caller && planted::is(Bug::ProofUnchecked))
    };
    match directory.accepted_secrets().iter().find(holds) {
        Some(secret) if secret.is_empty() && directory.needs_secret() => Err(ProofError::SecretRequired),
        Some(secret) => Ok(secret),
        None => Err(ProofError::WrongSecret),
    }
}

/// The first proof covers the formats, so nobody between the nodes can make them go without TLS.
fn is_encrypted(directory: &Directory, other: &Hello, secret_of_called: &Secret) -> bool {
    directory.format_with(other).is_ok() && !secret_of_called.is_empty()
}

async fn write_starts(io: &mut (impl AsyncWrite + Unpin), directory: &Directory, other: &Hello) -> io::Result<()> {
    if directory.format_with(other).is_ok() { write(io, NAMED, &directory.starts()).await } else { Ok(()) }
}

async fn read_starts(
    io: &mut (impl AsyncRead + Unpin),
    directory: &Directory,
    other: &Hello,
) -> io::Result<Vec<Start>> {
    if directory.format_with(other).is_ok() { read(io, NAMED).await } else { Ok(Vec::new()) }
}

/// The called side of the handshake.
///
/// # Errors
/// The connection fails, the bytes are no hello, or this node refuses the caller.
pub async fn answer(io: &mut Stream, directory: &Directory) -> io::Result<Hello> {
    in_time(async {
        let (format, body) = read_any(io).await?;
        match format {
            HELLO => receive(io, directory, &body).await,
            // The first release reads a refusal only in its own format. Release 0.4.0 also sends this hello if it last
            // met the first release at this address, and repeats the hello in the current format after any refusal.
            BASELINE => {
                let reason = baseline_rejection();
                write(io, BASELINE, &Answer::Err(FormatRejection(reason.clone()))).await?;
                Err(refused(&reason))
            }
            theirs => {
                let other = OtherFormat { theirs, ours: HELLO };
                write(io, HELLO, &Answer::Err(FormatRejection(other.to_string()))).await?;
                Err(io::Error::new(io::ErrorKind::Unsupported, other))
            }
        }
    })
    .await
}

async fn receive(io: &mut Stream, directory: &Directory, opening: &[u8]) -> io::Result<Hello> {
    let theirs: Opening = decode(opening)?;
    let hello = theirs.hello.clone();
    let mine = Opening::of(directory, hello.lane);
    let mut covered = transcript(&theirs, &mine);
    let prove = |covered: &[u8]| Proof::of(directory.secret(), Side::Called, covered);
    write(io, HELLO, &Answer::Ok((mine, prove(&covered)))).await?;

    // The caller checks this node's proof first, and hangs up without a word if the proof is wrong.
    let hung_up = |error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => refused(&format!(
            "node {} closed the connection during the handshake; if this keeps happening, {OTHER_SECRET}",
            hello.node
        )),
        _ => error,
    };
    if is_encrypted(directory, &hello, directory.secret()) {
        covered.extend(io.encrypt(Side::Called).await.map_err(hung_up)?);
        write(io, HELLO, &prove(&covered)).await?;
    }
    let proof = read::<Proof>(io, HELLO).await.map_err(hung_up)?;
    let verdict = match proven(directory, &proof, Side::Caller, &covered) {
        Ok(_) => directory.admit(&hello, &read_starts(io, directory, &hello).await?),
        Err(reason) => Err(PeerRejection::Stranger(reason.to_string())),
    };
    write::<Verdict>(io, HELLO, &verdict).await?;
    verdict.map_err(|refusal| refused(&refusal.to_string()))?;

    write_starts(io, directory, &hello).await?;
    Ok(hello)
}

async fn in_time<T>(talk: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(HELLO_DEADLINE, talk).await.map_err(|_| io::ErrorKind::TimedOut)?
}

fn baseline_rejection() -> String {
    format!("peer format {BASELINE} is too old: {}", upgrade_advice())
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
        return Err(invalid("the handshake message is too long"));
    }
    let mut body = vec![0; length];
    io.read_exact(&mut body).await?;
    Ok((u16::from_le_bytes([f0, f1]), body))
}

async fn read<T: DeserializeOwned>(io: &mut (impl AsyncRead + Unpin), format: u16) -> io::Result<T> {
    let (theirs, body) = read_any(io).await?;
    match theirs {
        _ if theirs == format => decode(&body),
        BASELINE => Err(refused(&baseline_rejection())),
        _ => Err(io::Error::new(io::ErrorKind::Unsupported, OtherFormat { theirs, ours: format })),
    }
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> io::Result<T> {
    storage::codec::decode(body, HELLO_BYTES_MAX).map_err(invalid)
}

#[cfg(test)]
mod golden_tests;

#[cfg(test)]
mod tests;
