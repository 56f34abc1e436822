//! The command that gives a user a right, and no more than that.
//! Invariant: clients choose the names in it and an operator pastes it into a shell, so each name is quoted.
use std::collections::BTreeSet;

use model::controller::security::{ANY, Acl, Kind, Operation, Right, USER_TYPE};
use model::controller::topology::GENERATED;
use model::limits::NAME_BYTES_MAX;

use super::Verdict;

/// `None` where no single rule fits. `lacked` holds all rights that the user lacks: a grant has one expression for each
/// operation, so every command for it names them all.
pub fn remedy(user: &str, right: &Right<'_>, verdict: &Verdict, lacked: &[&Right<'_>]) -> Option<String> {
    let Right { operation, resource } = right;
    let words = match verdict {
        Verdict::Acl(acl) if acl.is_deny => removing(acl),
        Verdict::NoAcl if resource.name == ANY || !(1..=NAME_BYTES_MAX).contains(&resource.name.len()) => return None,
        Verdict::NoAcl => {
            format!("acl allow {} {} {}", quoted(user), operation.word(), flag(resource.kind, &resource.name))
        }
        Verdict::NoGrant if resource.kind == Kind::Vhost => {
            format!("user grant {} --vhost={}", quoted(user), quoted(&resource.name))
        }
        Verdict::NoGrant => granting(user, right, "", lacked),
        Verdict::NotGranted(grant) => {
            let (_, before) = grant.expressions().into_iter().find(|(of, _)| *of == granted_by(right))?;
            granting(user, right, before, lacked)
        }
        _ => return None,
    };
    Some(format!("flotilla {words}")).filter(|command| !command.contains(char::is_control))
}

fn removing(acl: &Acl) -> String {
    let user = quoted(acl.principal.strip_prefix(USER_TYPE).unwrap_or(&acl.principal));
    let mut words = format!("acl rm {user} {} {} --deny", acl.operation.word(), flag(acl.kind, &acl.name));
    if acl.is_prefix {
        words += " --prefix";
    }
    if acl.host != ANY {
        words += &format!(" --host={}", acl.host);
    }
    words
}

fn flag(kind: Kind, name: &str) -> String {
    if kind == Kind::Cluster { "--cluster".to_owned() } else { format!("--{}={}", kind.word(), quoted(name)) }
}

/// Adds names to the expression `before`.
fn granting(user: &str, right: &Right<'_>, before: &str, lacked: &[&Right<'_>]) -> String {
    let resource = &right.resource;
    let is_alike = |other: &&&Right<'_>| {
        let keyed = |right: &Right<'_>| right.resource.key.as_ref().map(|_| right.resource.name.to_string());
        other.resource.vhost == resource.vhost && keyed(other) == keyed(right) && granted_by(other) == granted_by(right)
    };
    let names: BTreeSet<String> = lacked.iter().filter(is_alike).chain([&right]).map(|right| exactly(right)).collect();
    let mut parts = Vec::from_iter(names);
    if !before.is_empty() {
        parts.insert(0, before.to_owned());
    }

    let mut words = format!("user grant {} --vhost={}", quoted(user), quoted(resource.vhost.as_deref().unwrap_or("/")));
    if resource.key.is_some() {
        words += &format!(" --exchange={}", quoted(&resource.name));
    }
    format!("{words} --{}={}", granted_by(right).word(), quoted(&parts.join("|")))
}

/// Any one expression lets a user describe. That for writing lets it neither read nor delete.
fn granted_by(right: &Right<'_>) -> Operation {
    if right.operation == Operation::Describe { Operation::Write } else { right.operation }
}

fn exactly(right: &Right<'_>) -> String {
    let name = right.resource.key.as_ref().unwrap_or(&right.resource.name);
    let end = if right.resource.kind == Kind::Queue && name == GENERATED { "" } else { "$" };
    format!("^{}{end}", regex::escape(name))
}

fn quoted(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-/@".contains(letter);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
