//! Exchanges, and their bindings as a picture.

use maud::{Html, html};
use model::controller::topology::{DEFAULT_VHOST, Exchange, RESERVED};
use model::exchange::Binding;

use crate::failure::{Failure, Result};
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::names::in_vhost;
use crate::pictures::bindings;
use crate::request::Request;
use crate::text::{count, optional, url};
use crate::widgets::{badge, button, card, figures, filter, narrowed, numbers, paged, spaced};

pub fn list(request: &Request) -> Page {
    let image = request.handles.image();
    let mut exchanges = Vec::new();
    for (name, vhost) in image.topology.vhosts.iter().filter(|(name, _)| request.shows_vhost(name)) {
        exchanges.extend(vhost.exchanges.values().map(|exchange| (&**name, &**exchange)));
    }
    let picture = picture(request, &exchanges);
    let matches = request.filter();
    exchanges.retain(|(_, exchange)| matches(&exchange.name));

    let mut listing = Listing::new(request, "exchanges", ["Exchange", "Virtual host", "Type", "#Bindings"]);
    let exchanges = listing.page(exchanges, |(vhost, it)| {
        [Key::text(&it.name), Key::text(vhost), Key::text(it.spec.type_name()), Key::number(it.bindings.len())]
    });
    let rows = html! {
        @for (vhost, exchange) in &exchanges {
            tr {
                td { a.name href=(url("exchange", &[("vhost", vhost), ("exchange", &exchange.name)])) {
                    (spaced(&exchange.name))
                } }
                td { (spaced(&vhost)) }
                td { (badge("plain", exchange.spec.type_name())) }
                (numbers(&[count(exchange.bindings.len())]))
            }
        }
    };
    let body = html! {
        (narrowed(request, "in", "Showing only virtual host"))
        (picture)
        (card("Exchanges", listing.table("No exchanges found.", rows)))
    };
    let controls = html! { (filter(request)) (button("create-exchange", "Create exchange")) };
    Page::live("exchanges", "Exchanges", controls, body)
}

pub fn one(request: &Request) -> Result<Page> {
    let name = request.text("exchange");
    let exchange = request
        .handles
        .queues
        .topology()
        .exchange(request.vhost(), name)
        .ok_or_else(|| Failure::missing("exchange", name))?;
    let body = html! {
        (figures(&[
            ("Type", exchange.spec.type_name().to_owned()),
            ("Bindings", count(exchange.bindings.len())),
            ("Alternate exchange", optional(exchange.spec.alternate.clone())),
        ]))
        (picture(request, &[(request.vhost(), &*exchange)]))
    };
    let mut actions = vec![("bind", "Bind")];
    if !exchange.spec.internal {
        actions.insert(0, ("publish", "Publish"));
    }
    if !name.starts_with(RESERVED) {
        actions.push(("delete-exchange", "Delete"));
    }
    let controls = html! {
        (filter(request))
        @for (page, label) in actions { (button(&url(page, &[("vhost", request.vhost()), ("exchange", name)]), label)) }
    };
    Ok(Page::live("exchanges", &in_vhost(name, request.vhost()), controls, body))
}

/// One page of the bindings whose source, key or destination matches the filter.
fn picture(request: &Request, exchanges: &[(&str, &Exchange)]) -> Html {
    let matches = request.filter();
    let image = request.handles.image();
    let mut all = Vec::new();
    for (vhost, exchange) in exchanges {
        let is_source = matches(&exchange.name);
        let is_wanted = |binding: &&Binding| {
            is_source
                || matches(image.streams().subject_of(vhost, binding).unwrap_or(&binding.key))
                || matches(binding.destination.name())
        };
        all.extend(exchange.bindings.bindings().filter(is_wanted).map(|binding| (*vhost, binding)));
    }
    let (shown, pager) = paged(request, "page", all.len());
    let body = html! {
        @if all.is_empty() { p.empty { "No bindings found." } }
        @for of_vhost in all[shown].chunk_by(|one, other| one.0 == other.0) {
            @let vhost = of_vhost[0].0;
            @if vhost != DEFAULT_VHOST { p.note { "Virtual host " (vhost) } }
            (bindings(request, vhost, &of_vhost.iter().map(|(_, binding)| *binding).collect::<Vec<_>>(), true))
        }
        (pager)
    };
    card("Bindings", body)
}
