//! The commands that give a user the rights that it lacks, and no more than those.
//! Invariant: clients choose what is in them, and an operator pastes them into a shell. So no command lifts a deny or
//! gives power over security, and none holds a name with a sign that some shell would obey within quotes.
use std::collections::{BTreeMap, BTreeSet};

use model::controller::security::{ANY, Grant, GrantPlace, Kind, Operation, Resource, Right};
use model::controller::topology::GENERATED;
use model::limits::{EXPRESSION_BYTES_MAX, NAME_BYTES_MAX};

use super::{AccessDecision, check_expressions};

/// One expression of one grant.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    place: GrantPlace,
    operation: Operation,
}

/// A command for each right; `None` where no single rule fits. A grant has one expression for each operation, so the
/// rights that it must gain share a command.
pub fn remedies(user: &str, lacked: &[(&Right<'_>, AccessDecision)]) -> Vec<Option<String>> {
    let mut wanted = BTreeMap::<Slot, (&str, BTreeSet<String>)>::new();
    for (right, verdict) in lacked {
        if let Some((slot, before)) = slot(user, right, verdict) {
            wanted.entry(slot).or_insert((before, BTreeSet::new())).1.insert(exactly(&right.resource));
        }
    }
    let grants: BTreeMap<_, _> =
        wanted.iter().map(|(slot, (before, names))| (slot, granting(slot, before, names))).collect();

    let command = |(right, verdict): &(&Right<'_>, AccessDecision)| match slot(user, right, verdict) {
        Some((slot, _)) => grants.get(&slot)?.clone(),
        None => allowing(user, right, verdict),
    };
    lacked.iter().map(command).collect()
}

fn allowing(user: &str, Right { operation, resource }: &Right<'_>, verdict: &AccessDecision) -> Option<String> {
    let user = quoted(user);
    let allow = format!("flotilla acl allow {user} {}", operation.word());
    match (verdict, resource.kind) {
        _ if !is_plain(resource) || resource.name == ANY => None,
        (AccessDecision::NoGrant, Kind::Vhost) => {
            Some(format!("flotilla user grant {user} --vhost={}", quoted(&resource.name)))
        }
        (AccessDecision::NoAcl, Kind::Cluster) if matches!(operation, Operation::Alter | Operation::All) => None,
        (AccessDecision::NoAcl, Kind::Cluster) => Some(format!("{allow} --cluster")),
        (AccessDecision::NoAcl, kind) => Some(format!("{allow} --{}={}", kind.word(), quoted(&resource.name))),
        _ => None,
    }
}

/// The expression that lacks the right, with its present text.
fn slot<'a>(
    user: &str,
    Right { operation, resource }: &Right<'_>,
    verdict: &'a AccessDecision,
) -> Option<(Slot, &'a str)> {
    // Any one expression lets a user describe. That for writing lets it neither read nor delete.
    let operation = if *operation == Operation::Describe { Operation::Write } else { *operation };
    let before = match verdict {
        AccessDecision::NoGrant => "",
        AccessDecision::NotGranted(grant) => grant.expressions().into_iter().find(|(of, _)| *of == operation)?.1,
        _ => return None,
    };
    let exchange = resource.key.as_ref().map(|_| resource.name.to_string());
    let place = GrantPlace { user: user.to_owned(), vhost: resource.vhost.as_ref()?.to_string(), exchange };
    is_plain(resource).then_some((Slot { place, operation }, before))
}

/// `None` if the expression would be too long, or leaves names out by a look-around, which takes no alternative.
fn granting(Slot { place, operation }: &Slot, before: &str, names: &BTreeSet<String>) -> Option<String> {
    let parts = Some(before).filter(|before| !before.is_empty()).into_iter().chain(names.iter().map(String::as_str));
    let expression = Vec::from_iter(parts).join("|");
    let trial = Grant { place: place.clone(), read: expression.clone(), ..Grant::default() };
    if expression.len() > EXPRESSION_BYTES_MAX || check_expressions(&trial).is_err() {
        return None;
    }

    let exchange = place.exchange.as_deref().map(|name| format!(" --exchange={}", quoted(name))).unwrap_or_default();
    let (user, vhost) = (quoted(&place.user), quoted(&place.vhost));
    Some(format!("flotilla user grant {user} --vhost={vhost}{exchange} --{}={}", operation.word(), quoted(&expression)))
}

fn exactly(resource: &Resource<'_>) -> String {
    let name = resource.key.as_ref().unwrap_or(&resource.name);
    let end = if resource.kind == Kind::Queue && name == GENERATED { "" } else { "$" };
    format!("^{}{end}", regex::escape(name))
}

/// Whether a rule can hold the resource's texts, and every shell takes them literally within single quotes.
fn is_plain(resource: &Resource<'_>) -> bool {
    let is_odd = |letter: char| letter.is_control() || matches!(letter, '\'' | '\\');
    let mut texts = resource.vhost.iter().chain(&resource.key).chain([&resource.name]);
    !resource.name.is_empty() && texts.all(|text| text.len() <= NAME_BYTES_MAX && !text.contains(is_odd))
}

fn quoted(text: &str) -> String {
    let is_word =
        !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-/@".contains(letter));
    if is_word { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
