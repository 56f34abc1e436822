//! The rights that users have asked this node for and lack, since the cluster was last open.
//! Bounded: a full list forgets its older half, and says so.
use std::borrow::Cow;
use std::collections::BTreeMap;

use model::controller::security::{Kind, Resource, Right};
use model::controller::topology::GENERATED;
use model::limits::NAME_BYTES_MAX;
use parking_lot::Mutex;

use super::{Access, Caller, Principal};
use crate::peer::security::Lack;

const LACKS_MAX: usize = 4_000;

#[derive(Default)]
pub(super) struct MissingRights(Mutex<Listed>);

#[derive(Default)]
struct Listed {
    by_user: BTreeMap<(String, Right<'static>), Lack>,
    has_forgotten: bool,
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

impl Access {
    /// Skips a caller without a login, which is listed as an insecure client.
    pub(super) fn note_lack(&self, caller: &Caller, right: &Right<'static>, is_served: bool) {
        let Principal::User { name, .. } = &caller.principal else { return };
        let key = (name.clone(), as_one(right.clone()));
        let mut listed = self.0.missing_rights.0.lock();
        let known = listed.by_user.get(&key);
        let times = known.map_or(0, |lack| lack.times) + 1;
        let is_served = is_served || known.is_some_and(|lack| lack.is_served);
        let address = caller.address.ip().to_canonical();
        let last_ms = self.clock().wall_ms();
        let lack = Lack { user: name.clone(), address, right: key.1.clone(), times, last_ms, is_served };
        listed.by_user.insert(key, lack);

        if listed.by_user.len() > LACKS_MAX {
            let mut all = Vec::from_iter(std::mem::take(&mut listed.by_user));
            all.sort_by_key(|(_, lack)| lack.last_ms);
            *listed = Listed { by_user: all.into_iter().skip(LACKS_MAX / 2).collect(), has_forgotten: true };
        }
    }
}

/// Each name that the server gives a queue is new, so all count as one.
fn as_one(mut right: Right<'static>) -> Right<'static> {
    if right.resource.kind == Kind::Queue && right.resource.name.starts_with(GENERATED) {
        right.resource.name = GENERATED.into();
    }
    right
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
