//! Closing a cluster, and explaining its rules: what clients lack, which rule decides, and which command helps.
//! Invariant: a lack is judged anew whenever it is listed, so it leaves the list as soon as a rule allows it.
use std::collections::BTreeMap;
use std::net::IpAddr;

use model::NodeId;
use model::controller::security::{Asker, Authorization, Grant, Kind, Operation, Resource, Right, SecurityChange};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Cluster, NotSecured, Switch};
use crate::access::{Caller, Guarded, Principal, remedy};
use crate::base::Gathered;
use crate::peer::requests;
use crate::peer::security::{Lack, Visitor};

/// What the rules say about a right.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct Decision {
    /// Whether a closed cluster allows it.
    pub allowed: bool,
    /// The role or the rule that decides, or what is missing.
    pub why: String,
    /// The command that allows it; null if it is allowed, or if no single rule fits.
    pub command: Option<String>,
}

/// Something that a client has asked for, and that a closed cluster refuses.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct MissingRight {
    /// The name of the client's user.
    pub user: String,
    /// The client's address.
    pub address: String,
    /// What the client has asked for.
    pub action: String,
    /// The rule that refuses it, or what is missing.
    pub why: String,
    /// The command that allows it; null if no single rule fits.
    pub command: Option<String>,
    /// How often the client has asked; null for a client without a login.
    pub times: Option<u64>,
    /// When it last asked, in ms since 1970; null for a client without a login.
    pub last_ms: Option<i64>,
}

impl Cluster {
    /// What the rules say, whether or not the cluster is closed. As at the doors, a queue also takes the ACLs of its
    /// topic into account, and a routing key the grant for its exchange.
    pub fn decide(&self, asker: Asker<'_>, operation: Operation, resource: Resource<'_>) -> Decision {
        let image = self.image();
        let vhost = resource.vhost.as_deref().and_then(|vhost| image.topology.vhost(vhost));
        let rights = match vhost.and_then(|vhost| vhost.queue(&resource.name)) {
            Some(queue) if resource.kind == Kind::Queue => queue.rights(operation, &image),
            _ => vec![operation.on(Resource { key: None, ..resource.clone() }), operation.on(resource.clone())],
        };

        let judged: Vec<_> =
            rights.iter().map(|right| (right, self.access().judge(image.security(), asker, right))).collect();
        let (right, verdict) = judged.iter().find(|(_, verdict)| !verdict.allows()).unwrap_or(&judged[0]);
        Decision {
            allowed: verdict.allows(),
            why: verdict.to_string(),
            command: remedy(asker.user, right, verdict, &[]),
        }
    }

    /// What closing would refuse, or refuses, on all nodes.
    pub async fn missing_rights(&self) -> Gathered<MissingRight> {
        let reports = self.ask_each(requests::Security {}).await;
        let lacks = self.lacking_clients(|node| reports.contains_key(&node));

        let mut strangers: Vec<&Visitor> = reports.values().flat_map(|report| &report.visitors).collect();
        strangers.retain(|visitor| visitor.lacks_login && !self.access().switches().requires_login());
        strangers.sort();
        strangers.dedup();

        let mut rows: Vec<MissingRight> = strangers.into_iter().map(without_login).collect();
        rows.extend(self.still_missing(reports.values().flat_map(|report| &report.lacks)));
        Gathered { rows, lacks }
    }

    /// Sums up the lacks of all nodes, by user.
    fn still_missing<'a>(&self, lacks: impl Iterator<Item = &'a Lack>) -> Vec<MissingRight> {
        let mut by_user = BTreeMap::<&str, BTreeMap<(&Right<'_>, IpAddr), Vec<&Lack>>>::new();
        for lack in lacks {
            by_user.entry(&lack.user).or_default().entry((&lack.right, lack.address)).or_default().push(lack);
        }

        let image = self.image();
        let mut rows = Vec::new();
        for (user, mut lacks) in by_user.into_iter().filter(|(user, _)| image.security().users.contains_key(*user)) {
            let judge =
                |right, address| self.access().judge(image.security(), Asker { user, address: Some(address) }, right);
            lacks.retain(|(right, address), _| !judge(right, *address).allows());
            let lacked: Vec<&Right<'_>> = lacks.keys().map(|(right, _)| *right).collect();
            for ((right, address), reports) in lacks {
                let verdict = judge(right, address);
                rows.push(MissingRight {
                    user: user.to_owned(),
                    address: address.to_string(),
                    action: right.to_string(),
                    why: verdict.to_string(),
                    command: remedy(user, right, &verdict, &lacked),
                    times: Some(reports.iter().map(|lack| lack.times).sum()),
                    last_ms: reports.iter().map(|lack| lack.last_ms).max(),
                });
            }
        }
        rows
    }

    /// Unless it is forced, closing fails while it would refuse clients. Returns the nodes that lag.
    ///
    /// # Errors
    /// As [`Self::set_switch`] for logins; or `WouldForbid`.
    pub async fn set_authorization(
        &self,
        caller: &Caller,
        mode: Authorization,
        is_forced: bool,
    ) -> Result<Vec<NodeId>, NotSecured> {
        if mode == Authorization::Closed && self.access().switches().authorization != mode {
            let strangers = self.would_refuse(caller, Switch::Login).await?;
            let missing = self.missing_rights().await.rows;
            if !is_forced && !strangers.is_empty() {
                return Err(NotSecured::WouldRefuse(strangers));
            }
            if !is_forced && !missing.is_empty() {
                let line = |one: &MissingRight| format!("{} may not {}", one.user, one.action);
                return Err(NotSecured::WouldForbid(missing.iter().map(line).collect()));
            }
        }
        self.secure_one(caller, SecurityChange::Authorize(mode)).await
    }

    /// Gives the creator of a virtual host every right in it, as RabbitMQ does.
    pub(crate) async fn grant_creator(&self, caller: &Caller, vhost: &str) {
        let Principal::User { name, .. } = &caller.principal else { return };
        let grant = SecurityChange::PutGrant(Grant::of_everything(name, vhost));
        let granted = self.commit_security(caller, vec![grant]).await;
        if let Some(error) =
            granted.map_or_else(Some, |done| done.results.into_iter().find_map(Result::err).map(Into::into))
        {
            tracing::warn!(user = name, vhost, %error, "the creator of a virtual host has no grant in it");
        }
    }

    /// What a founder adds to a new cluster: with `secure`, a CA and closed doors.
    pub(super) fn first_security(&self) -> Vec<SecurityChange> {
        if !self.access().settings().is_secure {
            return Vec::new();
        }
        let mut changes = vec![
            SecurityChange::RequireTls(true),
            SecurityChange::RequireLogin(true),
            SecurityChange::Authorize(Authorization::Closed),
        ];
        // Without a CA the node is not ready, and says what to do.
        changes.extend(self.access().new_authority().ok().map(SecurityChange::FirstAuthority));
        changes
    }
}

fn without_login(visitor: &Visitor) -> MissingRight {
    MissingRight {
        user: visitor.name.clone(),
        address: visitor.address.clone(),
        action: format!("use the {} port", visitor.door),
        why: "a closed cluster needs a login: give the client a user from `flotilla user add`".to_owned(),
        command: None,
        times: None,
        last_ms: None,
    }
}
