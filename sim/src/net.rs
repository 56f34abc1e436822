//! The state of the network: links that are open, cut or slow, nodes without power, and reset or half-open connections.
//! The world sets it and the kernels obey it.
//! Invariant: as with TCP, a live connection delivers all bytes in order.
//! Every chunk enters the digest, with its direction and time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;

/// One end of a link: a node's number, or [`CLIENTS`].
pub type End = u32;
/// All clients together; no node has this number.
pub const CLIENTS: End = 0;
/// The delay of a lost chunk: TCP's minimum retransmission timeout.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// The largest write that passes [`Filter::DropLargeWrites`].
const SMALL_WRITE_BYTES_MAX: usize = 1_400;

/// A fault that affects only part of the traffic from one node to another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Filter {
    /// The connections that the first node opens, or has opened, carry nothing in either direction.
    DropConnections,
    /// Those connections are reset, and new ones are refused.
    RefuseConnections,
    /// A large write never arrives, as with a wrong MTU. It holds up all later bytes of its connection.
    DropLargeWrites,
}

/// The network. Clones are the same network.
#[derive(Clone)]
pub struct Network {
    state: Arc<Mutex<State>>,
    changed: Arc<Notify>,
}

struct State {
    names: BTreeMap<IpAddr, End>,
    links: BTreeMap<(End, End), Link>,
    /// Nodes without power. A sender gets no response from them, not even a reset.
    unpowered: BTreeSet<End>,
    connections: BTreeMap<u64, Connection>,
    opened: u64,
    rng: SmallRng,
    digest: u64,
    chunks: u64,
}

/// One direction of a link.
#[derive(Clone, Copy, Default)]
struct Link {
    cut: bool,
    filter: Option<Filter>,
    delay: Duration,
    loss: u8,
}

/// A connection as one kernel sees it.
struct Connection {
    ends: (End, End),
    /// The end that opened the connection, and the end that accepted it.
    direction: (End, End),
    /// The connection is half-open: no bytes pass, and neither side gets an error.
    silent: bool,
    /// The connection fails as soon as its link is open.
    reset: bool,
}

/// One connection of one kernel; dropping it forgets it.
pub struct Handle {
    network: Network,
    id: u64,
    /// This kernel's end and the other.
    ends: (End, End),
}

impl Network {
    /// A network where everything is open; `rng` decides jitter and loss.
    pub fn new(rng: &mut SmallRng) -> Self {
        let state = State {
            names: BTreeMap::new(),
            links: BTreeMap::new(),
            unpowered: BTreeSet::new(),
            connections: BTreeMap::new(),
            opened: 0,
            rng: SmallRng::seed_from_u64(rng.random()),
            digest: 0xcbf2_9ce4_8422_2325,
            chunks: 0,
        };
        Self { state: Arc::new(Mutex::new(state)), changed: Arc::default() }
    }

    /// `node` has the address `ip`. Every other address is a client's.
    pub fn name(&self, ip: IpAddr, node: End) {
        self.state.lock().names.insert(ip, node);
    }

    /// The node with this address, or [`CLIENTS`].
    pub fn end_of(&self, ip: IpAddr) -> End {
        self.state.lock().names.get(&ip).copied().unwrap_or(CLIENTS)
    }

    /// Cuts or heals one direction of a link; bytes wait while it is cut. Returns whether that changed anything.
    pub fn cut(&self, from: End, to: End, cut: bool) -> bool {
        self.change(|state| std::mem::replace(&mut state.link(from, to).cut, cut) != cut)
    }

    /// Sets or removes the filter of one direction of a link.
    pub fn set_filter(&self, from: End, to: End, filter: Option<Filter>) {
        self.change(|state| {
            state.link(from, to).filter = filter;
            if filter == Some(Filter::RefuseConnections) {
                let opened = state.connections.values_mut().filter(|connection| connection.direction == (from, to));
                opened.for_each(|connection| connection.reset = true);
            }
        });
    }

    /// Whether new connections from one end to the other are refused.
    pub fn refuses(&self, from: End, to: End) -> bool {
        self.state.lock().has_filter(from, to, Filter::RefuseConnections)
    }

    /// Whether bytes from one end to the other wait.
    pub fn is_cut(&self, from: End, to: End) -> bool {
        self.state.lock().links.get(&(from, to)).is_some_and(|link| link.cut)
    }

    /// Sets the delay, with up to as much jitter, and the percentage of retransmitted chunks.
    /// Returns whether they changed.
    pub fn slow(&self, from: End, to: End, delay: Duration, loss: u8) -> bool {
        self.change(|state| {
            let link = state.link(from, to);
            let before = (link.delay, link.loss);
            (link.delay, link.loss) = (delay, loss);
            before != (delay, loss)
        })
    }

    /// Resets every connection between two ends. Returns whether there was one.
    pub fn reset(&self, one: End, other: End) -> bool {
        self.change(|state| {
            let between = state.of(|ends| ends == (one, other) || ends == (other, one));
            between.map(|connection| connection.reset = true).count() > 0
        })
    }

    /// Makes the client connections of `node` half-open. Returns whether it had any.
    pub fn silence(&self, node: End) -> bool {
        self.change(|state| {
            let theirs = state.of(|ends| ends == (node, CLIENTS));
            theirs.map(|connection| connection.silent = true).count() > 0
        })
    }

    /// Switches a node's power. Its connections are silent while it is off, and reset when it returns.
    /// Returns whether it changed.
    pub fn power(&self, node: End, on: bool) -> bool {
        self.change(|state| {
            let changed = if on { state.unpowered.remove(&node) } else { state.unpowered.insert(node) };
            if on && changed {
                state.of(|ends| ends.0 == node || ends.1 == node).for_each(|connection| connection.reset = true);
            }
            changed
        })
    }

    /// The digest of all chunks so far, and their number.
    pub fn digest(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.digest, state.chunks)
    }

    /// Waits until the link is open in both directions, for a connection that `from` opens.
    pub async fn reachable(&self, from: End, to: End) {
        let is_dropped = |state: &State| state.has_filter(from, to, Filter::DropConnections);
        self.until(|state| state.open(from, to) && state.open(to, from) && !is_dropped(state)).await;
    }

    /// Waits until `node` has power.
    pub async fn powered(&self, node: End) {
        self.until(|state| !state.unpowered.contains(&node)).await;
    }

    /// A new connection between this kernel's end and another.
    pub fn connection(&self, own: End, other: End, is_outbound: bool) -> Handle {
        let mut state = self.state.lock();
        state.opened += 1;
        let id = state.opened;
        let direction = if is_outbound { (own, other) } else { (other, own) };
        let reset = state.has_filter(direction.0, direction.1, Filter::RefuseConnections);
        state.connections.insert(id, Connection { ends: (own, other), direction, silent: false, reset });
        Handle { network: self.clone(), id, ends: (own, other) }
    }

    async fn until(&self, ready: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if ready(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    fn change<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }
}

impl State {
    fn link(&mut self, from: End, to: End) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }

    fn of(&mut self, chosen: impl Fn((End, End)) -> bool) -> impl Iterator<Item = &mut Connection> {
        self.connections.values_mut().filter(move |connection| chosen(connection.ends))
    }

    fn has_filter(&self, from: End, to: End, filter: Filter) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| link.filter == Some(filter))
    }

    fn carries(&self, connection: &Connection) -> bool {
        let (from, to) = connection.direction;
        !connection.silent && !connection.reset && !self.has_filter(from, to, Filter::DropConnections)
    }

    fn open(&self, from: End, to: End) -> bool {
        let cut = from != to && self.links.get(&(from, to)).is_some_and(|link| link.cut);
        !cut && !self.unpowered.contains(&from) && !self.unpowered.contains(&to)
    }
}

impl Handle {
    /// The extra delay of a chunk sent now: zero unless the link is slow.
    pub fn delay(&self, outwards: bool) -> Duration {
        let mut state = self.network.state.lock();
        let Link { delay, loss, .. } = *state.link(self.from(outwards), self.to(outwards));
        if delay.is_zero() && loss == 0 {
            return Duration::ZERO;
        }
        let jitter = delay.mul_f64(state.rng.random_range(0.0..1.0));
        let lost = state.rng.random_range(0..100) < loss;
        delay + jitter + if lost { RETRANSMIT } else { Duration::ZERO }
    }

    /// Waits until a write of `write_bytes` passes in this direction. Only the sender's kernel applies the size limit.
    pub async fn passes(&self, outwards: bool, write_bytes: usize) {
        let (from, to) = (self.from(outwards), self.to(outwards));
        let is_large = outwards && write_bytes > SMALL_WRITE_BYTES_MAX;
        let is_dropped = |state: &State| is_large && state.has_filter(from, to, Filter::DropLargeWrites);
        let heard = |state: &State| state.connections.get(&self.id).is_some_and(|own| state.carries(own));
        self.network.until(|state| state.open(from, to) && heard(state) && !is_dropped(state)).await;
    }

    /// Waits until the connection is reset and the link can deliver the reset.
    pub async fn reset(&self) {
        let (own, other) = self.ends;
        let reset = |state: &State| state.connections.get(&self.id).is_some_and(|connection| connection.reset);
        self.network.until(|state| state.open(other, own) && reset(state)).await;
    }

    /// Adds a chunk to the digest.
    pub fn note(&self, outwards: bool, at: Duration, bytes: &[u8]) {
        let mut state = self.network.state.lock();
        let direction = u64::from(self.from(outwards)) << 32 | u64::from(self.to(outwards)) << 1 | u64::from(outwards);
        let at = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX);
        let words = bytes.chunks(8).map(|chunk| {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            u64::from_le_bytes(word)
        });
        let words = [direction, at, bytes.len() as u64].into_iter().chain(words);
        state.digest =
            words.fold(state.digest, |digest, word| (digest ^ word).wrapping_mul(0x0100_0000_01b3).rotate_left(23));
        state.chunks += 1;
    }

    fn from(&self, outwards: bool) -> End {
        if outwards { self.ends.0 } else { self.ends.1 }
    }

    fn to(&self, outwards: bool) -> End {
        self.from(!outwards)
    }

    /// Whether this kernel applies the link's delay. The sender's kernel does, but clients have none.
    pub fn is_link_end(&self, outwards: bool) -> bool {
        outwards || self.ends.1 == CLIENTS
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.network.state.lock().connections.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn passes(handle: &Handle, write_bytes: usize) -> bool {
        handle.passes(true, write_bytes).now_or_never().is_some()
    }

    #[test]
    fn a_filter_affects_only_its_part_of_the_traffic() {
        let network = Network::new(&mut SmallRng::seed_from_u64(1));
        let opened = network.connection(1, 2, true);
        let accepted = network.connection(1, 2, false);

        network.set_filter(1, 2, Some(Filter::DropConnections));
        assert!(!passes(&opened, 1) && passes(&accepted, 1));
        assert!(network.reachable(1, 2).now_or_never().is_none());
        assert!(network.reachable(2, 1).now_or_never().is_some());

        network.set_filter(1, 2, Some(Filter::DropLargeWrites));
        assert!(passes(&opened, 1_400) && !passes(&opened, 1_401) && !passes(&accepted, 1_401));

        network.set_filter(1, 2, Some(Filter::RefuseConnections));
        assert!(opened.reset().now_or_never().is_some() && passes(&accepted, 1_401));
        assert!(network.refuses(1, 2) && !network.refuses(2, 1));
    }
}
