//! The settings that the cluster stores, for all nodes or for one, and their latest changes.

use maud::{Html, html};
use node_cluster::Setting;

use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::references::with_all_links;
use crate::request::Request;
use crate::settings::{config, without_ms};
use crate::text::{optional, time, url};
use crate::widgets::{badge, card, filter, narrowed};

pub fn page(request: &Request) -> Result<Page> {
    let node = if request.given("node").is_some() { Some(request.node()?.id.0) } else { None };
    let matches = request.filter();
    let mut settings = request.handles.cluster.settings().list();
    let is_changed = |setting: &Setting| setting.set || !setting.nodes.is_empty();
    settings.retain(|it| matches(&it.key) && !it.read_only && (!it.hint || is_changed(it)));
    settings.sort_by_key(|setting| !is_changed(setting));

    let own = |setting: &Setting| setting.nodes.get(&node?).cloned();
    let source = |setting: &Setting| match own(setting) {
        Some(_) => "node",
        None if setting.set => "cluster",
        None => "default",
    };
    let mut listing = Listing::new(request, "page", ["Config", "=Value", "Source", ""]);
    let settings = listing.page(settings, |it| [Key::text(&it.key), Key::Unknown, Key::text(source(it)), Key::Unknown]);

    let change = |key: &str, node: &str| url("configure-cluster", &[("config", key), ("node", node)]);
    let rows = html! {
        @for setting in &settings {
            @let key = &setting.key;
            tr {
                td.config {
                    a.name href=(change(key, request.text("node"))) { (key) }
                    p.faint { (without_ms(&setting.documentation)) }
                }
                td.notes {
                    p { code { (optional(own(setting).or(setting.value.clone()).map(|value| config(key, &value)))) } }
                    @for (other, value) in setting.nodes.iter().filter(|_| node.is_none()) {
                        p {
                            a href=(change(key, &other.to_string())) { "node " (other) }
                            ": " code { (config(key, value)) }
                        }
                    }
                }
                td { (badge(if source(setting) == "default" { "plain" } else { "ready" }, source(setting))) }
                td.number { a href=(change(key, request.text("node"))) { "Change" } }
            }
        }
    };

    let body = html! {
        (narrowed(request, "node", "Showing the effective configs of node"))
        div.card { (listing.table("No configs found.", rows)) }
        (changes(request))
    };
    Ok(Page::live("configs", "Cluster configs", filter(request), body))
}

fn changes(request: &Request) -> Html {
    let matches = request.filter();
    let changes = request.handles.cluster.settings().changes().into_iter().filter(|change| matches(&change.key));
    let mut listing = Listing::new(request, "changes", ["Time", "Resource", "Config", "=Before", "=After"]);
    let changes = listing
        .page(changes, |it| [Key::number(it.at_ms), Key::text(&it.of), Key::text(&it.key), Key::Unknown, Key::Unknown]);

    let rows = html! {
        @for change in &changes {
            tr {
                td.time { (time(change.at_ms)) }
                td.name { (with_all_links(&request.handles.image(), &change.of)) }
                td.name { (change.key) }
                @for value in [&change.before, &change.after] {
                    td.notes { p { code { (optional(value.as_ref().map(|value| config(&change.key, value)))) } } }
                }
            }
        }
    };
    card("Latest changes", listing.table("No changes found.", rows))
}
