//! The permissions of an application, and the checks that keep applications apart (ADR 054).
//! An application is a user with ordinary ACLs and one grant. The cluster stores nothing else about it.

use anyhow::{bail, ensure};
use model::controller::internal::STRINGS_TOPIC;
use model::controller::security::{ANY, Acl, Grant, Kind, Operation, Role, USER_TYPE};
use node_admin::{AclEntry, GrantEntry, UserReport};
use node_queues::{ExchangeReport, VhostReport};
use node_tools::get;
use serde::Deserialize;

/// By default, the dead-letter topic of a share group must have this prefix.
const DEAD_LETTERS: &str = "dlq.";
/// Outside the virtual host `/`, the topic of every queue and stream has this prefix.
const QUEUE_TOPICS: &str = "queue-";
/// Leaves room in a topic's name for `DEAD_LETTERS` and for the application's own part.
const NAME_BYTES_MAX: usize = 200;
const RESERVED: [(&str, &str); 4] = [
    ("_", "internal topics such as __consumer_offsets and _schemas"),
    (STRINGS_TOPIC, "the internal topic of Redis strings"),
    (QUEUE_TOPICS, "the queue- topics, which store the queues and streams of all virtual hosts"),
    (DEAD_LETTERS, "the dlq. topics, which store the dead letters of all applications"),
];

pub struct Application<'a> {
    /// The name of the user and of its virtual host.
    pub name: &'a str,
    pub prefix: &'a str,
}

/// What the cluster has before the application is added.
#[derive(Default)]
pub struct Existing {
    pub users: Vec<UserReport>,
    acls: Vec<Acl>,
    grants: Vec<GrantEntry>,
    vhosts: Vec<VhostReport>,
    exchanges: Vec<ExchangeReport>,
    topics: Vec<TopicName>,
}

#[derive(Deserialize)]
struct TopicName {
    name: String,
}

impl Existing {
    pub async fn read(address: &str) -> anyhow::Result<Self> {
        let users = get(address, "/v1/users").await?.json()?;
        let acls: Vec<AclEntry> = get(address, "/v1/acls").await?.json()?;
        let grants = get(address, "/v1/grants").await?.json()?;
        let vhosts = get(address, "/v1/vhosts").await?.json()?;
        let exchanges = get(address, "/v1/exchanges").await?.json()?;
        let topics = get(address, "/v1/topics").await?.json()?;
        Ok(Self { users, acls: acls.into_iter().map(Acl::from).collect(), grants, vhosts, exchanges, topics })
    }

    fn is_admin(&self, name: &str) -> bool {
        self.users.iter().any(|user| user.name == name && user.role.as_deref() == Some(Role::Admin.name()))
    }
}

impl<'a> Application<'a> {
    /// Accepts only names that need no escaping in a shell, a URL or a configuration file.
    pub fn new(name: &'a str, prefix: &'a str) -> anyhow::Result<Self> {
        ensure!(!prefix.is_empty(), "the prefix is empty and would cover every topic: use a prefix such as '{name}.'");
        for (reserved, what) in RESERVED {
            ensure!(!overlap(prefix, reserved), "the prefix '{prefix}' overlaps {what}: choose another prefix");
        }
        for (what, text, punctuation) in [("name", name, "._-"), ("prefix", prefix, "._-:")] {
            let is_legal = |sign: char| sign.is_ascii_alphanumeric() || punctuation.contains(sign);
            let starts_well = text.starts_with(|sign: char| sign.is_ascii_alphanumeric());
            ensure!(
                starts_well && text.len() <= NAME_BYTES_MAX && text.chars().all(is_legal),
                "'{text}' cannot be the {what} of an application: use up to {NAME_BYTES_MAX} ASCII letters, digits \
                 and characters from '{punctuation}', and start with a letter or a digit"
            );
        }
        Ok(Self { name, prefix })
    }

    fn principal(&self) -> String {
        format!("{USER_TYPE}{}", self.name)
    }

    fn acl(&self, kind: Kind, name: &str) -> Acl {
        Acl {
            kind,
            is_prefix: kind != Kind::Vhost,
            name: name.to_owned(),
            principal: self.principal(),
            host: ANY.to_owned(),
            operation: Operation::All,
            is_deny: false,
        }
    }

    pub fn acls(&self) -> Vec<Acl> {
        vec![
            self.acl(Kind::Topic, self.prefix),
            self.acl(Kind::Topic, &format!("{DEAD_LETTERS}{}", self.prefix)),
            self.acl(Kind::Group, self.prefix),
            self.acl(Kind::TransactionalId, self.prefix),
            self.acl(Kind::Vhost, self.name),
        ]
    }

    pub fn grant(&self) -> GrantEntry {
        let all = || Some(Grant::EVERYTHING.to_owned());
        let user = self.name.to_owned();
        GrantEntry { vhost: Some(user.clone()), user, exchange: None, configure: all(), write: all(), read: all() }
    }

    fn grant_command(&self) -> String {
        let all = Grant::EVERYTHING;
        format!("flotilla user grant {0} --vhost {0} --configure '{all}' --write '{all}' --read '{all}'", self.name)
    }

    /// The commands that add the rules which `existing` lacks.
    pub fn commands(&self, existing: &Existing) -> Vec<String> {
        let name = self.name;
        let mut commands = Vec::new();
        if !existing.vhosts.iter().any(|vhost| vhost.name == name) {
            commands.push(format!("flotilla vhost add {name}"));
        }
        for acl in self.acls().iter().filter(|acl| !existing.acls.contains(acl)) {
            commands.push(match acl.kind {
                Kind::Vhost => format!("flotilla acl allow {name} all --streams-of {name}"),
                kind => format!("flotilla acl allow {name} all --{} {} --prefix", kind.word(), acl.name),
            });
        }
        if !self.grants_in_vhost(existing).any(|grant| grant.user == name && grant.exchange.is_none()) {
            commands.push(self.grant_command());
        }
        commands
    }

    fn grants_in_vhost<'e>(&self, existing: &'e Existing) -> impl Iterator<Item = &'e GrantEntry> {
        existing.grants.iter().filter(move |grant| grant.vhost.as_deref() == Some(self.name))
    }

    /// Fails if the prefix or the virtual host belongs to another user. Returns a warning for every other way in which
    /// the application is not isolated.
    pub fn check(&self, existing: &Existing) -> anyhow::Result<Vec<String>> {
        if let Some(usage) = self.vhost_usage(existing) {
            bail!("the virtual host '{}' is in use, because {usage}: choose another user name", self.name);
        }

        let Self { name, prefix } = self;
        let own = self.acls();
        let mut warnings = Vec::new();
        for acl in existing.acls.iter().filter(|acl| !own.contains(acl)) {
            let user = acl.principal.trim_start_matches(USER_TYPE);
            if user == *name || user == ANY {
                warnings.push(format!("an existing ACL also applies to {name}: {acl}"));
            } else if !acl.is_deny {
                let overlaps = own.iter().any(|own| own.kind == acl.kind && overlap(&own.name, &acl.name));
                ensure!(
                    !(overlaps && claims_prefix(acl)),
                    "the prefix '{prefix}' overlaps the prefix of {user} ({acl}): choose another prefix, or remove \
                     that ACL with `flotilla acl rm`"
                );
                if covers_queue_topics(acl) || own.iter().any(|own| share_a_name(own, acl)) {
                    warnings.push(format!("an existing ACL can give {user} access to the data of {name}: {acl}"));
                }
            }
        }

        let is_covered = |topic: &str| own.iter().any(|acl| acl.kind == Kind::Topic && acl.concerns(topic));
        if let Some(topic) = existing.topics.iter().find(|topic| is_covered(&topic.name)) {
            warnings.push(format!("{name} has full access to topics that already exist, such as '{}'", topic.name));
        }
        if prefix.contains(':') {
            warnings.push(format!("the prefix '{prefix}' suits only Redis, because a Kafka topic name has no colon"));
        }
        Ok(warnings)
    }

    fn vhost_usage(&self, existing: &Existing) -> Option<String> {
        // An administrator gets a grant by creating the virtual host.
        if let Some(grant) = self.grants_in_vhost(existing).find(|grant| !existing.is_admin(&grant.user)) {
            return Some(format!("{} has a grant in it", grant.user));
        }
        let mut acls = existing.acls.iter().filter(|acl| acl.kind == Kind::Vhost && acl.name == self.name);
        if let Some(acl) = acls.find(|acl| !acl.is_deny && acl.principal != self.principal()) {
            return Some(format!("{} has an ACL for its streams", acl.principal));
        }
        // ACLs outlast their user, so a removed application can be added again, and gets its data back.
        if existing.acls.contains(&self.acl(Kind::Vhost, self.name)) {
            return None;
        }

        let has_queues = existing.vhosts.iter().any(|vhost| vhost.name == self.name && vhost.queues > 0);
        let is_declared = |exchange: &ExchangeReport| exchange.vhost == self.name && !exchange.name.starts_with("amq.");
        (has_queues || existing.exchanges.iter().any(is_declared)).then(|| "it has queues or exchanges".to_owned())
    }
}

/// Topic names that differ only in `.` and `_` collide, so the owner of `shop_` could block the topics of `shop.`.
fn overlap(prefix: &str, other: &str) -> bool {
    let [prefix, other] = [prefix, other].map(|text| text.replace('.', "_"));
    prefix.starts_with(&other) || other.starts_with(&prefix)
}

/// Only the hash at the end of such a topic's name depends on the virtual host, so no prefix stays within one.
fn covers_queue_topics(acl: &Acl) -> bool {
    acl.kind == Kind::Topic && acl.is_prefix && overlap(&acl.name, QUEUE_TOPICS)
}

fn share_a_name(one: &Acl, other: &Acl) -> bool {
    one.kind == other.kind && (one.concerns(&other.name) || other.concerns(&one.name))
}

/// A user who only reads topics does not own them. In contrast, `read` on a group allows committing its offsets.
fn claims_prefix(acl: &Acl) -> bool {
    match acl.operation {
        Operation::Describe | Operation::DescribeConfigs => false,
        Operation::Read if acl.kind == Kind::Topic => false,
        _ => acl.is_prefix,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: Application<'static> = Application { name: "shop", prefix: "shop." };

    #[test]
    fn a_prefix_that_covers_shared_topics_is_rejected() {
        for prefix in ["", "*", "shop.*", "a,b", " ", "_", "__c", "_schemas", "q", "queue-", "queue-a", "redis:", "dlq"]
        {
            assert!(Application::new("shop", prefix).is_err(), "{prefix}");
        }
        for prefix in ["shop.", "shop:", "queue.", "redis-"] {
            assert!(Application::new("shop", prefix).is_ok(), "{prefix}");
        }
        for name in ["", "/", "*", "..", "a b"] {
            assert!(Application::new(name, "shop.").is_err(), "{name}");
        }
    }

    #[test]
    fn prefixes_overlap_in_both_directions() {
        let existing = Existing { acls: SHOP.acls(), ..Existing::default() };
        let check = |prefix| Application { name: "mail", prefix }.check(&existing);
        for prefix in ["s", "shop", "shop.", "shop.eu.", "shop_", "shop_eu."] {
            assert!(check(prefix).is_err(), "{prefix}");
        }
        assert!(check("shops.").unwrap().is_empty());
        assert!(SHOP.check(&existing).unwrap().is_empty());
    }

    #[test]
    fn an_acl_that_claims_no_prefix_causes_a_warning() {
        let audit = Application { name: "audit", prefix: "audit." };
        let acls = vec![
            Acl { operation: Operation::Read, ..audit.acl(Kind::Topic, "shop.") },
            Acl { is_prefix: false, ..audit.acl(Kind::Topic, ANY) },
            Acl { is_prefix: false, ..audit.acl(Kind::Topic, "shop.orders") },
            audit.acl(Kind::Topic, "q"),
            audit.acl(Kind::Topic, "queue-jobs-"),
            SHOP.acl(Kind::Topic, "old."),
        ];
        assert_eq!(SHOP.check(&Existing { acls, ..Existing::default() }).unwrap().len(), 6);
    }
}
