//! Virtual hosts, their policies, and disk quotas.

use maud::{Html, html};
use model::controller::topology::DEFAULT_VHOST;
use node_queues::{ArgumentsOf, PolicyDeclaration, PolicyReport};

use crate::frame::{Page, counts_by_section};
use crate::listing::{Key, Listing};
use crate::request::Request;
use crate::settings::{self, argument};
use crate::text::{bytes, count, known, url};
use crate::widgets::{badge, button, card, filter, narrowed, numbers, paged, spaced, table};

pub fn list(request: &Request) -> Page {
    let image = request.handles.image();
    let matches = request.filter();
    let vhosts = image.topology.vhosts.iter().filter(|(name, _)| matches(name));
    let vhosts = vhosts.map(|(name, it)| {
        let [queues, streams, buckets] = counts_by_section(it);
        (&**name, it, [queues, streams, buckets, it.exchanges.len(), it.policies.len()])
    });

    let heads = ["Virtual host", "#Queues", "#Streams", "#Buckets", "#Exchanges", "#Policies", "=Description", ""];
    let mut listing = Listing::new(request, "page", heads);
    let vhosts = listing.page(vhosts, |(name, _, counts)| {
        let [queues, streams, buckets, exchanges, policies] = counts.map(Key::number);
        [Key::text(name), queues, streams, buckets, exchanges, policies, Key::Unknown, Key::Unknown]
    });
    let pages = ["queues", "streams", "buckets", "exchanges", "policies"];
    let rows = html! {
        @for (name, vhost, counts) in vhosts {
            tr {
                td.name { (spaced(&name)) }
                @for (page, number) in pages.into_iter().zip(counts) {
                    td.number { a href=(url(page, &[("in", name)])) { (count(number)) } }
                }
                td { (vhost.metadata.description) }
                td.number {
                    @if name != DEFAULT_VHOST { a href=(url("delete-vhost", &[("vhost", name)])) { "Delete" } }
                }
            }
        }
    };

    let controls = html! { (filter(request)) (button("create-vhost", "Create virtual host")) };
    Page::live(
        "vhosts",
        "Virtual hosts",
        controls,
        html! { div.card { (listing.table("No virtual hosts found.", rows)) } (disk_quotas(request)) },
    )
}

/// The disk quotas of virtual hosts and topic prefixes, if there are any and the caller may list them.
fn disk_quotas(request: &Request) -> Html {
    if request.handles.image().quotas().disk_limits().next().is_none() {
        return html! {};
    }
    let Ok(quotas) = request.handles.cluster.settings().quotas(&request.caller) else { return html! {} };
    let matches = request.filter();
    let limits: Vec<_> = quotas.disk_limits().filter(|(tenant, _)| matches(&tenant.to_string())).collect();

    let (shown, pager) = paged(request, "quotas", limits.len());
    let rows = html! {
        @for (tenant, limit) in &limits[shown] {
            @let used = request.handles.disk_quotas().used_bytes(tenant);
            tr {
                td.name {
                    (tenant.to_string())
                    @if used.is_some_and(|used| used >= *limit) { " " (badge("bad", "reached")) }
                }
                (numbers(&[known(used.map(bytes)), bytes(*limit)]))
            }
        }
    };
    card("Disk quotas", html! { (table(&["Applies to", "#Used", "#Limit"], "No disk quotas found.", rows)) (pager) })
}

pub fn policies(request: &Request) -> Page {
    let matches = request.filter();
    let mut reports = request.handles.queues.topology().policy_reports();
    reports.retain(|report| matches(&report.policy.name) && request.shows_vhost(&report.policy.vhost));

    let heads = ["Policy", "Pattern", "=Definition", "Applies to", "#Priority", "#Queues", ""];
    let mut listing = Listing::new(request, "page", heads);
    let reports = listing.page(reports, |PolicyReport { policy, queues, .. }| {
        let [name, pattern, apply_to] = [&policy.name, &policy.pattern, &policy.apply_to].map(|text| Key::text(text));
        [name, pattern, Key::Unknown, apply_to, Key::number(policy.priority), Key::number(*queues), Key::Unknown]
    });
    let rows = html! {
        @for PolicyReport { policy, queues, .. } in &reports {
            tr {
                td.name {
                    (spaced(&policy.name))
                    @if policy.vhost != DEFAULT_VHOST { span.faint { " in " (spaced(&policy.vhost)) } }
                }
                td { code { (policy.pattern) } }
                td.notes { @for (name, value) in &policy.definition {
                    p { code { (name) "=" (argument(ArgumentsOf::Policy, name, value)) } }
                } }
                td { (policy.apply_to) }
                (numbers(&[policy.priority.to_string(), count(*queues)]))
                td.number { (links(policy)) }
            }
        }
    };

    let body = html! {
        (narrowed(request, "in", "Showing only virtual host"))
        div.card { (listing.table("No policies found. A policy configures all queues that match its pattern.", rows)) }
    };
    let create = button(&url("set-policy", &[("vhost", request.text("in"))]), "Create policy");
    Page::live("policies", "Policies", html! { (filter(request)) (create) }, body)
}

/// The link to the form carries the policy as that form's inputs.
fn links(policy: &PolicyDeclaration) -> Html {
    let priority = policy.priority.to_string();
    let inputs = settings::policy_inputs(&policy.definition);
    let mut query = vec![("vhost", &*policy.vhost), ("name", &policy.name), ("pattern", &policy.pattern)];
    query.extend([("apply-to", &*policy.apply_to), ("priority", &priority)]);
    query.extend(inputs.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    html! {
        a href=(url("set-policy", &query)) { "Change" } " · "
        a href=(url("delete-policy", &[("vhost", &policy.vhost), ("policy", &policy.name)])) { "Delete" }
    }
}
