//! Runs the members that fill one slot of a group in turn, and decides how long each lives and how it ends. After
//! healing, two members of each group stay until everything is committed, one crashes for good, and one leaves.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::classic::{Crashed, Member};
use super::{GIVE_UP, SESSION, modern};
use crate::plan::{Group, JOBS, Members, heal_time};
use crate::workload::{PAUSE, SharedHistory, now};

/// The pause between two steps of a member, in units of [`PAUSE`].
const PAUSES: u32 = 2;
/// Half of the members in the last slot live this briefly, to cause storms of rebalances.
const SHORT: Duration = Duration::from_millis(200);
/// One member in this many crashes when it becomes the group's leader.
const CRASHES_EVERY: u32 = 5;
/// One step in this many commits.
const COMMITS_EVERY: u32 = 3;
/// How long after healing the member that crashes for good still runs.
const LAST_LIFE: Duration = Duration::from_millis(800);

/// How a member ends.
enum End {
    Leaves,
    Dies,
    Stalls,
    IsReplaced,
}

/// A member of either protocol.
enum Life {
    Classic(Member),
    Modern(modern::Member),
}

impl Life {
    async fn live(&mut self, crashes: bool, commits: bool) -> Result<(), Crashed> {
        match self {
            Life::Classic(member) => member.live(crashes, commits).await,
            Life::Modern(member) => {
                member.live(commits).await;
                Ok(())
            }
        }
    }

    async fn wake(&mut self) {
        match self {
            Life::Classic(member) => member.wake().await,
            Life::Modern(member) => member.wake().await,
        }
    }

    async fn leave(&mut self) {
        match self {
            Life::Classic(member) => member.leave().await,
            Life::Modern(member) => member.leave().await,
        }
    }
}

struct Slot {
    group: Group,
    number: u32,
    nodes: u32,
    history: SharedHistory,
    rng: SmallRng,
    /// The number of members started so far.
    lives: u32,
}

/// Runs slot `number` of `group` until the group is done.
pub async fn run(group: Group, number: u32, nodes: u32, history: SharedHistory, rng: SmallRng) {
    let mut slot = Slot { group, number, nodes, history, rng, lives: 0 };
    let mut member = slot.fresh();
    while now() < heal_time() {
        let (until, end) = (now() + slot.length(), slot.end());
        slot.live(&mut member, until.min(heal_time())).await;
        member = slot.finish(member, end).await;
        tokio::time::sleep(Duration::from_millis(slot.rng.random_range(10..400))).await;
    }
    match number {
        0 | 1 => slot.last(member).await,
        2 => slot.live(&mut member, now() + LAST_LIFE).await,
        _ => member.leave().await,
    }
}

impl Slot {
    fn fresh(&mut self) -> Life {
        self.lives += 1;
        let (name, history) = (format!("{}-{}", self.group.name, self.number), self.history.clone());
        match self.group.members {
            Members::Dynamic => Life::Classic(Member::new(self.group, None, self.nodes, history)),
            Members::Static => Life::Classic(Member::new(self.group, Some(name), self.nodes, history)),
            Members::Modern => {
                let (id, repeats) = (format!("{name}-{}", self.lives), self.lives.is_multiple_of(2));
                Life::Modern(modern::Member::new(self.group, id, repeats, self.nodes, history))
            }
        }
    }

    fn length(&mut self) -> Duration {
        let short = self.number + 1 == super::SLOTS && self.rng.random_bool(0.5);
        if short { SHORT } else { Duration::from_millis(self.rng.random_range(600..5_000)) }
    }

    fn end(&mut self) -> End {
        match self.rng.random_range(0..10) {
            0..3 => End::Leaves,
            3..5 => End::Dies,
            5..8 => End::Stalls,
            _ if self.group.members == Members::Static => End::IsReplaced,
            _ => End::Stalls,
        }
    }

    /// Runs a member until `until`. If it crashes earlier, replaces it and returns.
    async fn live(&mut self, member: &mut Life, until: Duration) {
        let crashes = self.rng.random_range(0..CRASHES_EVERY) == 0 && now() < heal_time();
        while now() < until {
            let commits = self.rng.random_range(0..COMMITS_EVERY) == 0;
            if let Err(Crashed) = member.live(crashes, commits).await {
                *member = self.fresh();
                return;
            }
            tokio::time::sleep(PAUSES * PAUSE).await;
        }
    }

    /// Ends a member's turn. Returns the member that fills the slot next, which after a stall is the same one.
    async fn finish(&mut self, mut member: Life, end: End) -> Life {
        match end {
            End::Leaves => {
                member.leave().await;
                self.fresh()
            }
            End::Dies => self.fresh(),
            End::Stalls => {
                tokio::time::sleep(SESSION.mul_f64(self.rng.random_range(0.5..2.0))).await;
                member.wake().await;
                member
            }
            End::IsReplaced => {
                let mut next = self.fresh();
                let until = now() + Duration::from_millis(self.rng.random_range(300..2_000));
                self.live(&mut next, until).await;
                member.wake().await;
                next
            }
        }
    }

    /// Runs a member until the group has committed everything, or until [`GIVE_UP`].
    async fn last(&mut self, mut member: Life) {
        loop {
            self.live(&mut member, now() + PAUSE).await;
            let settled = self.history.borrow_mut().groups.settle(now(), self.group.name, JOBS.partitions);
            if settled || now() >= GIVE_UP {
                return;
            }
        }
    }
}
