//! The pages that change something. Each goes from its form, if it has fields, to a plan, which is confirmed once.
//! Invariant: an action changes nothing unless [`Request::is_confirmed`].

mod access;
mod automation;
mod cluster;
mod configs;
mod cursors;
mod groups;
mod keys;
mod messages;
mod queues;
mod topology;
mod transactions;
mod vhosts;

use axum::http::StatusCode;
use futures::future::BoxFuture;
use maud::{Html, html};
use node_cluster::access::RequiredAccess;

use super::failure::Result;
use super::frame::{Page, section_of};
use super::references::with_manual_links;
use super::request::Request;
use super::settings::Offer;
use super::widgets::{button, problem};

/// The parameters that name what an action is about, in the order in which its title lists them.
const SUBJECTS: &[&str] = &[
    "user",
    "vhost",
    "queue",
    "stream",
    "cursor",
    "group",
    "topic",
    "exchange",
    "policy",
    "connection",
    "transaction",
];

pub struct Action {
    name: &'static str,
    title: &'static str,
    section: &'static str,
    fields: &'static [Field],
    run: for<'a> fn(&'a Request) -> BoxFuture<'a, Result<Step>>,
}

/// A parameter's name and label, then a hint or the choices.
enum Field {
    Line(&'static str, &'static str, &'static str),
    Lines(&'static str, &'static str, &'static str),
    Choice(&'static str, &'static str, &'static [&'static str]),
    /// Settings by key: see [`keys`].
    Keys(&'static str, &'static str, fn(&Request) -> Vec<Offer>),
    /// Only the inputs of the keys that are offered.
    Key(&'static str, fn(&Request) -> Vec<Offer>),
}

enum Step {
    /// What the action would do. Inputs in it are sent with the confirmation.
    Plan(Html),
    /// A plan that loses or skips data.
    Warning(Html),
    /// A part is done, and the browser asks for the next with the inputs in this.
    Progress(Html),
    /// What was done, and the page that shows it.
    Done(String, String),
    /// Like `Done`, with details that the audit log does not get, such as warnings or a generated password.
    Report { message: String, details: Html, next: String },
}

const FOR_OPERATORS: &[&[Action]] = &[
    automation::ACTIONS,
    cluster::ACTIONS,
    configs::ACTIONS,
    cursors::ACTIONS,
    groups::ACTIONS,
    messages::ACTIONS,
    queues::ACTIONS,
    topology::ACTIONS,
    transactions::ACTIONS,
    vhosts::ACTIONS,
];

/// The action, and what a caller needs for it. A plan shows data too, so that need applies from the first step.
pub fn find(name: &str) -> Option<(&'static Action, RequiredAccess)> {
    let among =
        |lists: &'static [&'static [Action]]| lists.iter().copied().flatten().find(|action| action.name == name);
    let for_administrators = among(access::ALL).map(|action| (action, RequiredAccess::ADMINISTER));
    for_administrators.or_else(|| among(FOR_OPERATORS).map(|action| (action, RequiredAccess::OPERATE)))
}

impl Action {
    pub async fn page(&self, request: &Request) -> Page {
        let is_filled = self.fields.is_empty() || matches!(request.text("step"), "plan" | "do");
        let step = if is_filled { Some((self.run)(request).await) } else { None };
        if let Some(Ok(Step::Done(done, _) | Step::Report { message: done, .. })) = &step {
            request.handles.access.note_change(&request.caller, format!("{}: {done}", self.name));
        }
        let trigger = if matches!(step, Some(Ok(Step::Progress(_)))) { "load" } else { "submit" };
        let status = if let Some(Err(failure)) = &step { failure.status } else { StatusCode::OK };

        let content = match step {
            None => self.form(request),
            Some(Err(failure)) => html! { (problem(&failure.message)) (self.form(request)) },
            Some(Ok(Step::Plan(plan))) => self.plan(request, plan, "primary"),
            Some(Ok(Step::Warning(plan))) => self.plan(request, plan, "danger"),
            Some(Ok(Step::Progress(progress))) => {
                html! { (self.filled(request)) (hidden("step", "do")) (progress) p { (button(self.section, "Stop")) } }
            }
            Some(Ok(Step::Done(message, next))) => result(&message, html! {}, &next),
            Some(Ok(Step::Report { message, details, next })) => result(&message, details, &next),
        };
        // Without `method`, a browser that runs no scripts would put the inputs, such as a password, in the URL.
        let body = html! {
            form.card.action method="post" tabindex="-1" hx-post=(request.with(&[])) hx-trigger=(trigger)
                hx-sync="this:drop" hx-select=".action" hx-swap="outerHTML" { (content) }
        };

        let subject = SUBJECTS.iter().filter_map(|name| request.query.get(*name));
        let mut title = subject.fold(self.title(request), |title, name| format!("{title} · {name}"));
        if let Some(node) = request.query.get("node") {
            title += &format!(" · node {node}");
        }
        Page { status, ..Page::still(self.section(request), &title, html! {}, body) }
    }

    /// The list that has what the action is about.
    fn section(&self, request: &Request) -> &'static str {
        request.queue().map_or(self.section, |queue| section_of(queue.kind()))
    }

    /// Calls the log that the action is about by its kind.
    fn title(&self, request: &Request) -> String {
        match request.queue() {
            Ok(queue) => self.title.replace("queue", &queue.kind().to_string()),
            Err(_) => self.title.to_owned(),
        }
    }

    fn form(&self, request: &Request) -> Html {
        html! {
            @for field in self.fields {
                @match field {
                    Field::Line(name, label, hint) => {
                        label {
                            (label) input name=(name) value=(request.text(name));
                            small { (with_manual_links(hint)) }
                        }
                    }
                    Field::Lines(name, label, hint) => {
                        // A browser drops the first line break of a text area.
                        label {
                            (label) textarea name=(name) rows="4" { "\n" (request.text(name)) }
                            small { (with_manual_links(hint)) }
                        }
                    }
                    Field::Choice(name, label, choices) => {
                        label { (label) select name=(name) {
                            @for choice in *choices { option selected[*choice == request.text(name)] { (choice) } }
                        } }
                    }
                    Field::Keys(name, label, offers) => { (keys::inputs(request, name, label, &offers(request))) }
                    Field::Key(name, offers) => {
                        @for offer in offers(request) { (keys::input(request, name, &offer)) }
                        small { "Leave empty to use the default." }
                    }
                }
            }
            p.controls { button.primary name="step" value="plan" { "Review" } (button(self.section(request), "Back")) }
        }
    }

    fn plan(&self, request: &Request, plan: Html, tone: &str) -> Html {
        html! {
            h2 { "What will happen" }
            (self.filled(request))
            (plan)
            p.controls {
                button class=(tone) name="step" value="do" { (self.title(request)) }
                @if !self.fields.is_empty() { button name="step" value="form" { "Change" } }
                (button(self.section(request), "Back"))
            }
        }
    }

    fn filled(&self, request: &Request) -> Html {
        html! {
            @for field in self.fields {
                @match field {
                    Field::Line(name, ..) | Field::Lines(name, ..) | Field::Choice(name, ..) => {
                        (hidden(name, request.text(name)))
                    }
                    Field::Keys(name, _, offers) | Field::Key(name, offers) => {
                        (keys::filled(request, name, &offers(request)))
                    }
                }
            }
        }
    }
}

fn result(message: &str, details: Html, next: &str) -> Html {
    html! { p.notice.good role="status" { (message) } (details) p { (button(next, "Continue")) } }
}

/// Of two inputs with one name, the later counts.
fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

fn paragraph(message: String) -> Html {
    html! { p { (with_manual_links(&message)) } }
}
