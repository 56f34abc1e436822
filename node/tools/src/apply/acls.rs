//! Gives the ACLs of a manifest the warnings of `flotilla acl`, as if the manifest's users and topics already existed.

use model::controller::security::CLUSTER_NAME;
use model::controller::topology::{BUCKET_PREFIX, DEFAULT_VHOST, topic_name};
use node_admin::{AclEntry, UserReport};
use node_services::manifest::{EntryFields, EntryKind, EntryMessage, Manifest};
use serde_json::json;

use crate::unmatched_acls::{Known, Topic, warnings_of};

/// Expects a manifest that a node has validated.
pub async fn warnings(admin: &str, manifest: &Manifest) -> Vec<EntryMessage> {
    let Some(entries) = manifest.get(&EntryKind::Acl) else { return Vec::new() };
    let acls: Vec<AclEntry> = entries.iter().map_while(read_acl).collect();
    let mut known = Known::fetch(admin, &acls).await;
    if let Some(known) = &mut known {
        for (kind, entries) in manifest {
            for fields in entries {
                add_planned(known, *kind, fields);
            }
        }
    }

    let mut warnings = Vec::new();
    for (index, acl) in acls.iter().enumerate() {
        for message in warnings_of(acl, known.as_ref()) {
            warnings.push(EntryMessage { kind: EntryKind::Acl, index, key: None, message });
        }
    }
    warnings
}

/// The warnings do not depend on the operation.
fn read_acl(fields: &EntryFields) -> Option<AclEntry> {
    let mut acl = json!({ "name": CLUSTER_NAME, "operation": "all" });
    for (key, value) in fields.iter().filter(|(key, _)| key.as_str() != "operations") {
        acl[key] = value.clone();
    }
    serde_json::from_value(acl).ok()
}

fn add_planned(known: &mut Known, kind: EntryKind, fields: &EntryFields) {
    let text = |key: &str| fields.get(key)?.as_str().map(str::to_owned);
    let Some(name) = text("name") else { return };
    let vhost = text("vhost").unwrap_or_else(|| DEFAULT_VHOST.to_owned());
    match kind {
        EntryKind::User => match known.users.iter_mut().find(|user| user.name == name) {
            Some(user) => user.role = text("role").or_else(|| user.role.take()),
            None => known.users.push(UserReport { name, role: text("role"), ..UserReport::default() }),
        },
        EntryKind::Topic | EntryKind::Queue | EntryKind::Stream | EntryKind::RedisStream => {
            known.topics.push(Topic { name: topic_name(&vhost, &name) });
        }
        EntryKind::Bucket => known.topics.push(Topic { name: topic_name(&vhost, &format!("{BUCKET_PREFIX}{name}")) }),
        _ => {}
    }
}
