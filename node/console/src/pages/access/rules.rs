//! The lists of ACLs, grants and quotas. With a `user`, a table has only the rules that can apply to that user.
//! A rule that probably cannot do what its author meant has a warning in the row below it.

use std::slice;

use maud::{Html, html};
use model::controller::Image;
use model::controller::quotas::{QuotaEntity, QuotaKey, QuotaName, quota_value};
use model::controller::security::{ANY, Acl, Grant, Kind, USER_TYPE};
use node_base::config::units::show_quota;
use node_services::rule_check::{Occasion, Rule, RuleCheck};

use super::tabbed;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::names::{listed_name, queue_behind};
use crate::request::Request;
use crate::settings::EMPTY;
use crate::text::url;
use crate::widgets::{badge, button, filter, spaced, topic_link, warning};

pub fn acls(request: &Request) -> Page {
    let controls = html! { (filter(request)) (button("add-acl", "Add ACL")) };
    tabbed(request, "ACLs", controls, html! { div.card { (acl_table(request, None)) } })
}

pub fn grants(request: &Request) -> Page {
    let controls = html! { (filter(request)) (button("set-grant", "Set vhost permission")) };
    tabbed(request, "Vhost permissions", controls, html! { div.card { (grant_table(request, None)) } })
}

pub fn quotas(request: &Request) -> Page {
    let controls = html! { (filter(request)) (button("set-quota", "Set quota")) };
    tabbed(request, "Quotas", controls, html! { div.card { (quota_table(request, None)) } })
}

fn rule_check<'a>(request: &'a Request, image: &'a Image) -> RuleCheck<'a> {
    RuleCheck::new(image, &request.handles.config().listeners.amqp.users, Occasion::Health)
}

/// An administrator may see the warnings for every audience.
fn warning_row(check: &mut RuleCheck<'_>, rule: Rule<'_>, columns: usize) -> Html {
    let warnings = check.warnings(rule);
    html! {
        @if !warnings.is_empty() {
            tr.warnings { td colspan=(columns) { @for one in &warnings { (warning(&one.message)) } } }
        }
    }
}

pub(super) fn acl_table(request: &Request, user: Option<&str>) -> Html {
    let image = request.handles.image();
    let matches = request.filter();
    let mut acls: Vec<&Acl> = image.security().rules.acls().iter().map(|acl| &**acl).collect();
    if let Some(user) = user {
        acls.retain(|acl| acl.principal.strip_prefix(USER_TYPE).is_some_and(|name| name == user || name == ANY));
    }
    acls.retain(|acl| matches(&acl.name) || acl_texts(&image, acl).into_iter().any(&matches));

    let heads = ["Principal", "Permission", "Operation", "Resource type", "Name", "Pattern type", "Address", ""];
    let mut listing = Listing::new(request, if user.is_some() { "acls" } else { "page" }, heads);
    let acls = listing.page(acls, |acl| acl_texts(&image, acl).map(Key::text));
    let mut check = rule_check(request, &image);
    let rows = html! {
        @for acl in acls {
            @let is_queue = acl.kind == Kind::Topic && !acl.is_prefix && queue_behind(&image, &acl.name).is_some();
            tr {
                td.name { (spaced(&acl.principal)) }
                td { (badge(if acl.is_deny { "bad" } else { "good" }, permission(acl))) }
                td { (acl.operation.word()) }
                td { (acl.kind.word()) }
                td.name { @if is_queue { (topic_link(request, &acl.name)) } @else { (spaced(&acl.name)) } }
                td { (pattern(acl)) }
                td { (acl.host) }
                td.number { a href=(delete_acl_url(acl)) { "Delete" } }
            }
            (warning_row(&mut check, Rule::Acls(slice::from_ref(acl)), heads.len()))
        }
    };
    listing.table("No ACLs found. An ACL allows or denies access to topics, groups and streams.", rows)
}

/// The text of each column.
fn acl_texts<'a>(image: &'a Image, acl: &'a Acl) -> [&'a str; 8] {
    let name = if acl.kind == Kind::Topic { listed_name(image, &acl.name) } else { acl.name.as_str() };
    [&acl.principal, permission(acl), acl.operation.word(), acl.kind.word(), name, pattern(acl), &acl.host, ""]
}

fn permission(acl: &Acl) -> &'static str {
    if acl.is_deny { "deny" } else { "allow" }
}

fn pattern(acl: &Acl) -> &'static str {
    if acl.is_prefix { "prefix" } else { "literal" }
}

fn delete_acl_url(acl: &Acl) -> String {
    let query = [
        ("principal", acl.principal.as_str()),
        ("permission", permission(acl)),
        ("operation", acl.operation.word()),
        ("kind", acl.kind.word()),
        ("name", acl.name.as_str()),
        ("pattern", pattern(acl)),
        ("host", acl.host.as_str()),
    ];
    url("delete-acl", &query)
}

pub(super) fn grant_table(request: &Request, user: Option<&str>) -> Html {
    let image = request.handles.image();
    let matches = request.filter();
    let mut grants: Vec<&Grant> = image.security().rules.grants().iter().map(|grant| &**grant).collect();
    grants.retain(|grant| user.is_none_or(|user| grant.place.user == user));
    grants.retain(|grant| grant_texts(grant).into_iter().any(&matches));

    let heads = ["User", "Virtual host", "Configure", "Write", "Read", "Exchange", ""];
    let mut listing = Listing::new(request, if user.is_some() { "grants" } else { "page" }, heads);
    let grants = listing.page(grants, |grant| grant_texts(grant).map(Key::text));
    let mut check = rule_check(request, &image);
    let rows = html! {
        @for grant in grants {
            @let [user, vhost, configure, write, read, exchange, _] = grant_texts(grant);
            @let place = [("user", user), ("vhost", vhost), ("exchange", exchange)];
            @let expressions = [("configure", configure), ("write", write), ("read", read)];
            tr {
                td.name { (spaced(&user)) }
                td { (spaced(&vhost)) }
                @for (_, expression) in expressions { td.notes { p { code { (spaced(&expression)) } } } }
                td { (spaced(&exchange)) }
                td.number {
                    a href=(url("set-grant", &[place, expressions].concat())) { "Change" } " · "
                    a href=(url("delete-grant", &place)) { "Delete" }
                }
            }
            (warning_row(&mut check, Rule::Grant(grant), heads.len()))
        }
    };
    listing.table("No vhost permissions found. A vhost permission allows access to queues and exchanges.", rows)
}

/// The text of each column.
fn grant_texts(grant: &Grant) -> [&str; 7] {
    let exchange = grant.place.exchange.as_deref().map_or("", |name| if name.is_empty() { EMPTY } else { name });
    [&grant.place.user, &grant.place.vhost, &grant.configure, &grant.write, &grant.read, exchange, ""]
}

struct QuotaRow<'a> {
    entity: &'a QuotaEntity,
    key: QuotaKey,
    thousandths: u64,
}

pub(super) fn quota_table(request: &Request, user: Option<&str>) -> Html {
    let image = request.handles.image();
    let matches = request.filter();
    let mut quotas = Vec::new();
    for (entity, values) in image.quotas().iter() {
        let applies = user.is_none_or(|user| match &entity.user {
            Some(QuotaName::Named(name)) => name == user,
            Some(QuotaName::Default) => true,
            None => entity.vhost.as_deref() == Some(user),
        });
        for (&key, &thousandths) in values {
            if applies && (matches(key.name()) || matches(&entity.to_string())) {
                quotas.push(QuotaRow { entity, key, thousandths });
            }
        }
    }

    let heads = ["Applies to", "Quota", "#Value", ""];
    let mut listing = Listing::new(request, if user.is_some() { "quotas" } else { "page" }, heads);
    let quotas = listing.page(quotas, |row| {
        [Key::text(&row.entity.to_string()), Key::text(row.key.name()), Key::number(row.thousandths), Key::Unknown]
    });
    let mut check = rule_check(request, &image);
    let rows = html! {
        @for row in &quotas {
            @let value = show_quota(row.key.name(), quota_value(row.thousandths));
            tr {
                td.name { (spaced(row.entity)) }
                td { (row.key.name()) }
                td.number { (value) }
                td.number {
                    a href=(quota_url("set-quota", row, &value)) { "Change" } " · "
                    a href=(quota_url("delete-quota", row, "")) { "Delete" }
                }
            }
            (warning_row(&mut check, Rule::Quota(row.entity), heads.len()))
        }
    };
    listing.table("No quotas found. A quota limits rates, connections, queues or disk space.", rows)
}

fn quota_url(action: &str, row: &QuotaRow<'_>, value: &str) -> String {
    let entity = row.entity;
    let mut query = vec![("key", row.key.name()), ("value", value)];
    let mut defaults = Vec::new();
    for (kind, part) in [("user", &entity.user), ("client-id", &entity.client_id), ("ip", &entity.ip)] {
        match part {
            Some(QuotaName::Named(name)) => query.push((kind, name.as_str())),
            Some(QuotaName::Default) => defaults.push(kind),
            None => {}
        }
    }

    let defaults = defaults.join(" and ");
    query.push(("default", defaults.as_str()));
    query.push(("virtual-host", entity.vhost.as_deref().unwrap_or_default()));
    query.push(("topic-prefix", entity.topic_prefix.as_deref().unwrap_or_default()));
    url(action, &query)
}
