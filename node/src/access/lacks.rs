//! The rights that users have asked this node for and lack, since the cluster was last open.
//! Bounded: a user's newest entry pushes out its oldest, so no client crowds out another.
use std::collections::BTreeMap;
use std::net::IpAddr;

use model::controller::security::{Kind, Right};
use model::controller::topology::GENERATED;
use model::limits::NAME_BYTES_MAX;
use parking_lot::Mutex;

use super::{Access, Caller, Principal};
use crate::peer::security::Lack;

const OF_USER_MAX: usize = 100;
const USERS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct Lacks(Mutex<BTreeMap<String, OfUser>>);

type OfUser = BTreeMap<(IpAddr, Right<'static>), Asked>;

#[derive(Default)]
struct Asked {
    times: u64,
    last_ms: i64,
}

impl Lacks {
    pub(super) fn list(&self) -> Vec<Lack> {
        let mut all = Vec::new();
        for (user, lacks) in self.0.lock().iter() {
            for ((address, right), Asked { times, last_ms }) in lacks {
                let (user, right) = (user.clone(), right.clone());
                all.push(Lack { user, address: *address, right, times: *times, last_ms: *last_ms });
            }
        }
        all
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl Access {
    /// A caller without a login is among the visitors instead.
    pub(super) fn note_lack(&self, caller: &Caller, right: &Right<'_>) {
        let Principal::User { name, .. } = &caller.principal else { return };
        let mut users = self.0.lacks.0.lock();
        let lacks = users.entry(name.clone()).or_default();
        let asked = lacks.entry((caller.address.ip().to_canonical(), listed(right))).or_default();
        *asked = Asked { times: asked.times + 1, last_ms: self.clock().wall_ms() };

        drop_oldest(lacks, OF_USER_MAX, |asked| asked.last_ms);
        drop_oldest(&mut users, USERS_MAX, |lacks| lacks.values().map(|asked| asked.last_ms).max().unwrap_or(0));
    }
}

/// Each name that the server gives a queue is new, so all count as one.
/// A Kafka client can send a name of 32 KiB. One that is cut here is still too long for a rule.
fn listed(right: &Right<'_>) -> Right<'static> {
    let mut right = right.owned();
    let name = &right.resource.name;
    let is_generated = right.resource.kind == Kind::Queue && name.starts_with(GENERATED);
    let end = if is_generated { GENERATED.len() } else { name.ceil_char_boundary(NAME_BYTES_MAX + 1) };
    right.resource.name = name[..end].to_owned().into();
    right
}

fn drop_oldest<K: Clone + Ord, V>(map: &mut BTreeMap<K, V>, most: usize, time: impl Fn(&V) -> i64) {
    if map.len() > most
        && let Some(oldest) = map.iter().min_by_key(|(_, value)| time(value)).map(|(key, _)| key.clone())
    {
        map.remove(&oldest);
    }
}
