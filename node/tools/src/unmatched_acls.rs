//! Warnings about ACLs that are valid but match nothing. A user or a topic may be created later, so none is an error.
//! A mistyped allow ACL shows itself when a client is denied. A mistyped deny ACL does not, so it gets more checks.

use std::collections::BTreeSet;

use model::controller::security::{ANY, Kind, USER_TYPE};
use node_admin::{AclEntry, UserReport};
use serde::Deserialize;

use crate::http::listed;
use crate::output::warn;

#[derive(Deserialize)]
pub struct Topic {
    pub name: String,
}

/// The users and topics that a deny ACL can match.
pub struct Known {
    pub users: Vec<UserReport>,
    pub topics: Vec<Topic>,
}

impl Known {
    /// `None` if no ACL denies anything. Also `None`, after a warning, if the lists cannot be read.
    pub async fn fetch(address: &str, acls: &[AclEntry]) -> Option<Self> {
        if !acls.iter().any(|acl| acl.deny) {
            return None;
        }
        let users = listed::<UserReport>(address, "/v1/users").await;
        let topics = listed::<Topic>(address, "/v1/topics").await;
        if users.is_none() || topics.is_none() {
            warn("cannot check that the user and the topic exist: verify the ACL with `flotilla acl check`");
        }
        Some(Self { users: users?, topics: topics? })
    }
}

/// Prints each warning once.
pub async fn warn_of(address: &str, acls: &[AclEntry]) {
    let known = Known::fetch(address, acls).await;
    let warnings: BTreeSet<String> = acls.iter().flat_map(|acl| warnings_of(acl, known.as_ref())).collect();
    warnings.into_iter().for_each(warn);
}

pub fn warnings_of(acl: &AclEntry, known: Option<&Known>) -> Vec<String> {
    let mut warnings: Vec<String> = misread_name(acl).into_iter().collect();
    if let Some(known) = known.filter(|_| acl.deny) {
        warnings.extend(unaffected_user(acl, &known.users));
        warnings.extend(absent_topic(acl, &known.topics));
    }
    warnings
}

fn is_wildcard(acl: &AclEntry) -> bool {
    acl.name == ANY && !acl.prefix
}

/// A name that was probably meant as a pattern or a list. Group ids and Redis keys may contain any character.
fn misread_name(acl: &AclEntry) -> Option<String> {
    let AclEntry { kind, name, .. } = acl;
    if is_wildcard(acl) || !matches!(kind, Kind::Topic | Kind::Group | Kind::TransactionalId) {
        return None;
    }

    let option = kind.word();
    let advice = if name.contains(['*', '?', '^', '|']) || name.ends_with(['$', '>']) {
        "patterns are not supported, so give the start of the name and --prefix".to_owned()
    } else if name.contains(',') {
        format!("lists are not supported, so repeat --{option} for each name")
    } else if name.trim() != name.as_str() {
        "remove the spaces around the name".to_owned()
    } else {
        return None;
    };
    Some(format!("--{option} \"{name}\" is matched literally: {advice}"))
}

fn unaffected_user(acl: &AclEntry, users: &[UserReport]) -> Option<String> {
    let name = acl.principal.strip_prefix(USER_TYPE).filter(|name| *name != ANY)?;
    match users.iter().find(|user| user.name == name) {
        None => Some(format!("there is no user \"{name}\", so the ACL denies nothing yet (see `flotilla user ls`)")),
        Some(user) if user.role.as_deref() == Some("admin") => {
            Some(format!("{name} has the role admin, to which deny ACLs do not apply"))
        }
        Some(_) => None,
    }
}

/// A topic ACL also covers the Redis keys and channels of that name, which need not be topics.
fn absent_topic(acl: &AclEntry, topics: &[Topic]) -> Option<String> {
    let name = acl.name.as_str();
    let matches = |topic: &Topic| if acl.prefix { topic.name.starts_with(name) } else { topic.name == name };
    if acl.kind != Kind::Topic || is_wildcard(acl) || misread_name(acl).is_some() || topics.iter().any(matches) {
        return None;
    }
    let relation = if acl.prefix { "starts with" } else { "is named" };
    Some(format!(
        "no topic {relation} \"{name}\", so the ACL currently applies only to Redis keys and channels \
         (see `flotilla topic ls`)"
    ))
}
