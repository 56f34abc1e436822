//! The rights that users have asked this node for and lack, since the cluster was last open.
//! Bounded: a family of names keeps a few examples, and a full list forgets its older half, and says so.
use std::borrow::Cow;
use std::collections::BTreeMap;

use model::controller::security::{Operation, Resource, Right};
use model::controller::topology::SUBJECTS_EXCHANGE;
use model::limits::NAME_BYTES_MAX;
use model::subject::{REST, binding_key};
use parking_lot::Mutex;

use super::family::{EXAMPLES, Family, is_of_subjects, subject_of};
use super::{Access, Caller, Principal};
use crate::peer::security::Lack;

const LACKS_MAX: usize = 4_000;
/// The entries for a publisher's subjects that begin with the same words. About so many fill an expression.
const SIBLINGS_MAX: usize = 32;

#[derive(Default)]
pub(super) struct MissingRights(Mutex<Listed>);

#[derive(Default)]
struct Listed {
    by_user: BTreeMap<Place, Lack>,
    has_forgotten: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    user: String,
    family: Family,
    example: usize,
}

impl MissingRights {
    pub(super) fn list(&self) -> Vec<Lack> {
        self.0.lock().by_user.values().cloned().collect()
    }

    pub(super) fn has_forgotten(&self) -> bool {
        self.0.lock().has_forgotten
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = Listed::default();
    }
}

impl Listed {
    fn add(&mut self, mut lack: Lack) {
        self.fold_siblings(&mut lack);
        let mut place = Place { user: lack.user.clone(), family: Family::guessed(&lack.right), example: 0 };
        // The place of the same name, or else a free one, or else that of the oldest example.
        let rank = |example: &usize| {
            place.example = *example;
            let known = self.by_user.get(&place);
            (known.is_none_or(|known| known.right != lack.right), known.map(|known| known.last_ms))
        };
        let example = (0..EXAMPLES).min_by_key(rank).unwrap_or_default();
        let place = Place { example, ..place };
        if let Some(known) = self.by_user.get(&place) {
            lack.times += known.times;
            lack.is_served |= known.is_served;
        }
        self.by_user.insert(place, lack);

        if self.by_user.len() > LACKS_MAX {
            let mut all = Vec::from_iter(std::mem::take(&mut self.by_user));
            all.sort_by_key(|(_, lack)| lack.last_ms);
            *self = Self { by_user: all.into_iter().skip(LACKS_MAX / 2).collect(), has_forgotten: true };
        }
    }

    /// Turns a publisher's ever new subjects into one pattern. Reading is never widened so.
    fn fold_siblings(&mut self, lack: &mut Lack) {
        let asked = lack.right.clone();
        let Some(subject) = subject_of(&asked.resource).filter(|_| asked.operation == Operation::Write) else { return };
        let on = |key: String| asked.operation.on(asked.resource.clone().with_key(key));
        for (dot, _) in subject.rmatch_indices('.') {
            let parent = &subject[..dot];
            let place = |key| Place { user: lack.user.clone(), family: Family::alone(&on(key)), example: 0 };
            // `/` is the sign after `.`.
            let below = place(format!("{parent}."))..place(format!("{parent}/"));
            let all = on(binding_key(&format!("{parent}.{REST}")));

            let mut siblings = self.by_user.range(below.clone()).enumerate();
            if siblings.any(|(count, (_, known))| count >= SIBLINGS_MAX || known.right == all) {
                let places: Vec<Place> = self.by_user.range(below).map(|(place, _)| place.clone()).collect();
                let folded = places.iter().filter_map(|place| self.by_user.remove(place));
                lack.times += folded.map(|known| known.times).sum::<u64>();
                lack.right = all;
                return;
            }
        }
    }
}

impl Access {
    /// Skips a caller without a login, which is listed as an insecure client.
    pub(super) fn note_lack(&self, caller: &Caller, right: &Right<'static>, is_served: bool) {
        let Principal::User { name, .. } = &caller.principal else { return };
        let address = caller.address.ip().to_canonical();
        let last_ms = self.clock().wall_ms();
        let lack = Lack { user: name.clone(), address, right: right.clone(), times: 1, last_ms, is_served };
        self.0.missing_rights.0.lock().add(lack);
    }

    /// A refusal ends a request at its first missing right, but the rules for `amq.nats` and for its subjects are only
    /// of use together. The list leaves out what is noted here and allowed.
    pub(super) fn note_companions<'a>(&self, caller: &Caller, refused: &Right<'_>, all: impl Fn() -> Vec<Right<'a>>) {
        if subject_of(&refused.resource).is_some() {
            let exchange = Resource { key: None, ..refused.resource.clone() };
            self.note_lack(caller, &refused.operation.on(exchange).owned(), false);
        } else if is_of_subjects(&refused.resource) {
            for right in all().iter().filter(|right| subject_of(&right.resource).is_some()) {
                self.note_lack(caller, &shortened(right), false);
            }
        }
    }

    /// Lists what a closed cluster keeps from a subscription to `pattern`, when it begins or when a message for
    /// `subject` comes. The entry names the pattern, unless the rules leave out only single subjects of it.
    pub(crate) fn note_withheld(&self, caller: &Caller, vhost: &str, pattern: &str, subject: Option<&str>) {
        let exchange = Resource::exchange(vhost, SUBJECTS_EXCHANGE);
        if subject.is_some() && !self.has_rights(caller, Operation::Read, &exchange) {
            self.note_lack(caller, &shortened(&Operation::Read.on(exchange.clone())), false);
        }

        let may_read = |key: &str| self.has_rights(caller, Operation::Read, &exchange.clone().with_key(key));
        if subject.is_some_and(may_read) {
            return;
        }
        // Any word stands in for a wildcard, which a grant with a look-around would refuse as such.
        let key = binding_key(pattern);
        let withheld = if may_read(&key.replace(['*', '#'], "_")) { subject } else { Some(key.as_str()) };
        if let Some(key) = withheld {
            self.note_lack(caller, &shortened(&Operation::Read.on(exchange.clone().with_key(key))), false);
        }
    }
}

/// A right as it is kept and shown. A client's texts have any length; one that is cut is still too long for a rule.
pub(super) fn shortened(right: &Right<'_>) -> Right<'static> {
    let cut = |text: &Cow<'_, str>| Cow::Owned(text[..text.ceil_char_boundary(NAME_BYTES_MAX + 1)].to_owned());
    let Resource { kind, name, vhost, key } = &right.resource;
    right.operation.on(Resource {
        kind: *kind,
        name: cut(name),
        vhost: vhost.as_ref().map(cut),
        key: key.as_ref().map(cut),
    })
}
