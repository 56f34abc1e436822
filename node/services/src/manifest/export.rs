//! Turns the inventory of an image into a manifest that applies to an empty cluster.
//!
//! An object keeps the meaning that it had when it was created, whereas a new object follows the current settings, such
//! as its virtual host's default queue type. Where the two differ, the export states what the object is.
//!
//! Invariant: the export omits no object that another entry refers to.

use model::controller::Image;
use model::controller::topology::{DEFAULT_VHOST, Queue, Vhost, age_ms};
use serde_json::{Value, json};

use super::format::{EntryFields, EntryKind};
use super::report::ManifestExport;
use super::{inventory, streams, topics, topology};

/// The manifest that recreates the objects of `image`, including its users and their permissions.
pub fn export_image(image: &Image) -> ManifestExport {
    let mut manifest = inventory(image).into_manifest();
    let mut warnings = Vec::new();
    if let Some(topics) = manifest.get_mut(&EntryKind::Topic) {
        for topic in topics.extract_if(.., |topic| shares_name_with_queue(image, topic)) {
            let label = EntryKind::Topic.label(&topic);
            warnings.push(format!("{label} is not exported: the queue or stream of that name would take it over"));
        }
    }

    for (&kind, entries) in &mut manifest {
        for fields in entries {
            match kind {
                EntryKind::Topic => {
                    topics::omit_default_replicas(image, fields);
                    topics::state_mark(image, fields);
                }
                EntryKind::Stream | EntryKind::Bucket => streams::omit_defaults(kind, fields),
                EntryKind::User => state_literal_issuer(fields),
                EntryKind::Queue => state_queue_type(image, fields),
                EntryKind::Policy if has_invalid_age(image, fields) => {
                    remove_nested(fields, "definition", "max-age");
                    warnings.push(format!("the max-age of {} is not exported: it is invalid", kind.label(fields)));
                }
                _ => {}
            }
        }
    }
    ManifestExport { manifest, omits_security: false, warnings }
}

fn name_of(fields: &EntryFields) -> &str {
    fields.get("name").and_then(Value::as_str).unwrap_or_default()
}

fn vhost_of<'a>(image: &'a Image, fields: &EntryFields) -> Option<&'a Vhost> {
    let name = fields.get("vhost").and_then(Value::as_str).unwrap_or(DEFAULT_VHOST);
    image.topology.vhost(name).map(|vhost| &**vhost)
}

fn remove_nested(fields: &mut EntryFields, table: &str, key: &str) {
    if let Some(Value::Object(table)) = fields.get_mut(table) {
        table.remove(key);
    }
}

/// A queue `a.b` gets a topic with a generated name while a topic `a_b` exists. An unrelated topic `a.b` can follow.
fn shares_name_with_queue(image: &Image, topic: &EntryFields) -> bool {
    let queue = vhost_of(image, topic).and_then(|vhost| vhost.queue(name_of(topic)));
    queue.is_some_and(|queue| queue.made_topic && !topology::is_temporary(queue))
}

/// An issuer that is not a URL, such as `accounts.google.com`, would be read as the name of an `[oauth.NAME]` section.
fn state_literal_issuer(fields: &mut EntryFields) {
    if fields.get("issuer").and_then(Value::as_str).is_some_and(|issuer| !issuer.contains("://")) {
        fields.insert("literal_issuer".to_owned(), json!(true));
    }
}

fn state_queue_type(image: &Image, fields: &mut EntryFields) {
    const TYPE: &str = "x-queue-type";
    let Some(vhost) = vhost_of(image, fields) else { return };
    let Some(queue) = vhost.queue(name_of(fields)) else { return };
    let actual = queue.spec.arguments.queue_type.as_deref().unwrap_or("classic");

    let declared = fields.get("arguments").and_then(|arguments| arguments[TYPE].as_str());
    if declared.filter(|declared| *declared != "undefined").unwrap_or(default_type(vhost, queue)) != actual {
        fields.entry("arguments".to_owned()).or_default()[TYPE] = json!(actual);
    }
    if queue.is_stream_in_name_only() {
        fields.insert("stream".to_owned(), json!(false));
    }
    // An earlier release may have stored an invalid value, which has no effect.
    if queue.spec.ordered_by().is_none() {
        remove_nested(fields, "arguments", "x-ordered-by");
    }
    // The limits of a stream on an existing topic have no effect either, and a new declaration rejects them.
    if queue.is_stream() && !queue.made_topic {
        remove_nested(fields, "arguments", "x-max-age");
        remove_nested(fields, "arguments", "x-max-length-bytes");
    }
}

/// The type that the queue would get if it were created without one.
fn default_type<'a>(vhost: &'a Vhost, queue: &Queue) -> &'a str {
    let takes_default = queue.spec.durable && !queue.spec.auto_delete;
    vhost.metadata.default_queue_type.as_deref().filter(|_| takes_default).unwrap_or("classic")
}

/// An earlier release may have stored a policy's `max-age` without validating it.
fn has_invalid_age(image: &Image, fields: &EntryFields) -> bool {
    let policy = vhost_of(image, fields).and_then(|vhost| vhost.policies.get(name_of(fields)));
    let age = policy.and_then(|policy| policy.as_declared().remove("max-age"));
    age.is_some_and(|age| age_ms("max-age", &age).is_err())
}
