//! Warnings about ACLs that are valid but match nothing. A user or a topic may be created later, so none is an error.
//! A mistyped allow ACL shows itself when a client is denied. A mistyped deny ACL does not, so it gets more checks.

use std::collections::BTreeSet;

use model::controller::security::{ANY, Kind, USER_TYPE};
use node_admin::{AclEntry, UserReport};
use serde::Deserialize;

use crate::output::warn;
use crate::queue::absent::listed;

#[derive(Deserialize)]
struct Topic {
    name: String,
}

/// Prints each warning once.
pub async fn warn_of(address: &str, acls: &[AclEntry]) {
    let mut warnings: BTreeSet<String> = acls.iter().filter_map(misread_name).collect();

    if acls.iter().any(|acl| acl.deny) {
        let users = listed::<UserReport>(address, "/v1/users").await;
        let topics = listed::<Topic>(address, "/v1/topics").await;
        if let Some((users, topics)) = users.zip(topics) {
            for acl in acls.iter().filter(|acl| acl.deny) {
                warnings.extend(unaffected_user(acl, &users));
                warnings.extend(absent_topic(acl, &topics));
            }
        } else {
            warn("cannot check that the user and the topic exist: verify the ACL with `flotilla acl check`");
        }
    }
    warnings.into_iter().for_each(warn);
}

fn is_wildcard(acl: &AclEntry) -> bool {
    acl.name == ANY && !acl.prefix
}

/// A name that was probably meant as a pattern or a list. Group ids and Redis keys may contain any character.
pub fn misread_name(acl: &AclEntry) -> Option<String> {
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
