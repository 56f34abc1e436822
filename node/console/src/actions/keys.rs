//! A form's settings: an input for each key that is offered, and lines of `name=value` for all others.
//! In the field `configs`, the input of `retention.ms` is the parameter `configs.retention.ms`.

use maud::{Html, html};
use node_base::config::units::Unit;

use super::hidden;
use crate::failure::Result;
use crate::references::with_manual_links;
use crate::request::Request;
use crate::settings::{EMPTY, Offer};

pub fn inputs(request: &Request, field: &str, label: &str, offers: &[Offer]) -> Html {
    let is_folded = |offer: &&Offer| offer.is_rare && text(request, field, offer).is_empty();
    let (folded, shown): (Vec<_>, Vec<_>) = offers.iter().partition(is_folded);
    html! {
        fieldset {
            legend { (label) }
            div.keys { @for offer in shown { (input(request, field, offer)) } }
            details {
                summary { "More" }
                div.keys { @for offer in folded { (input(request, field, offer)) } }
            }
            label {
                "Others"
                textarea name=(field) rows="2" { "\n" (request.text(field)) }
                small { "Enter one name=value pair per line." }
            }
        }
    }
}

pub fn input(request: &Request, field: &str, offer: &Offer) -> Html {
    let name = parameter(field, offer);
    let list = (!offer.choices.is_empty()).then(|| format!("{name}.choices"));
    html! {
        label {
            (offer.name)
            input name=(name) value=(text(request, field, offer)) placeholder=(offer.default) list=[&list];
            @if let Some(list) = &list {
                datalist id=(list) { @for choice in offer.choices { option value=(choice) {} } }
            }
            small {
                (with_manual_links(&offer.hint))
                @match offer.unit {
                    Some(Unit::Millis) => { " Enter a duration such as 30s or 7d." }
                    Some(Unit::Bytes) => { " Enter a size such as 64 MiB." }
                    None => {}
                }
            }
        }
    }
}

/// Carries the inputs from the form through the plan.
pub fn filled(request: &Request, field: &str, offers: &[Offer]) -> Html {
    html! {
        (hidden(field, request.text(field)))
        @for offer in offers { (hidden(&parameter(field, offer), text(request, field, offer))) }
    }
}

/// The inputs that differ from what is set, then the lines. An input that was cleared gives an empty value.
pub fn changed(request: &Request, field: &str, offers: &[Offer]) -> Result<Vec<(String, String)>> {
    let mut pairs = Vec::new();
    for offer in offers {
        let text = text(request, field, offer).trim();
        if text != offer.value {
            pairs.push((offer.name.clone(), if text == EMPTY { String::new() } else { text.to_owned() }));
        }
    }
    pairs.extend(request.pairs(field)?.into_iter().map(|(name, text)| (name.to_owned(), text.to_owned())));
    Ok(pairs)
}

fn parameter(field: &str, offer: &Offer) -> String {
    format!("{field}.{}", offer.name)
}

/// What was typed, or else what is set.
fn text<'a>(request: &'a Request, field: &str, offer: &'a Offer) -> &'a str {
    let name = parameter(field, offer);
    request.form.get(&name).or(request.query.get(&name)).unwrap_or(&offer.value)
}
