//! What surrounds every page: navigation, the state of the nodes, and the requests that keep a page current.

use axum::http::StatusCode;
use axum::response::Response;
use maud::{DOCTYPE, Html, html};
use model::controller::topology::{LogKind, Vhost};
use node_cluster::ListenerKind;

use super::assets;
use super::failure::Failure;
use super::names::title_in_words;
use super::request::Request;
use super::text::url;
use super::widgets::{problem, spaced};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
const HTMX_CONFIG: &str = r#"{"history":false,"includeIndicatorCSS":false,"morphIgnore":["data-htmx-powered","open"]}"#;

/// Page, label, and the path of the icon.
type Section = [&'static str; 3];

/// The groups of the menu, each with its heading.
const MENU: [(&str, &[Section]); 6] = [
    ("", &[["", "Overview", "M1 9h3l2-6 4 10 2-4h3"], ["manual", "Manual", "M8 4v10M8 4L2 2.5v10L8 14l6-1.5v-10z"]]),
    (
        "Data",
        &[
            ["topics", "Topics", "M2 3.5h12M2 8h8M2 12.5h10"],
            ["queues", "Queues", "M2 4v8M5 4v8M8 4v8M12 5l3 3-3 3"],
            ["streams", "Streams", "M1 5.5c3-3 4 3 7 0s4 3 7 0M1 10.5c3-3 4 3 7 0s4 3 7 0"],
            ["buckets", "Buckets", "M2.5 5h11L12 14H4zM5 5a3 3 0 0 1 6 0"],
            ["transactions", "Transactions", "M4.5 2H2v12h2.5M11.5 2H14v12h-2.5M5.5 8l2 2 3-4"],
        ],
    ),
    (
        "Consumers",
        &[
            ["consumers", "Consumers", "M2 2h4v4H2zM10 2h4v4h-4zM2 10h4v4H2zM10 10h4v4h-4z"],
            ["connections", "Connections", "M6 1v4M10 1v4M4 5h8v3a4 4 0 0 1-8 0zM8 12v3"],
        ],
    ),
    (
        "Routing",
        &[
            ["exchanges", "Exchanges", "M1 8h14M4 8c5 0 4-5 11-5M4 8c5 0 4 5 11 5"],
            ["policies", "Policies", "M8 1.5l5.5 2V8c0 3-2.5 5.5-5.5 6.5C5 13.5 2.5 11 2.5 8V3.5z"],
            ["vhosts", "Virtual hosts", "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3"],
        ],
    ),
    (
        "Cluster",
        &[
            ["rafts", "Raft groups", "M8 2l6 11H2z"],
            ["operations", "Operations", "M2 5h12l-3-3M14 11H2l3 3"],
            ["configs", "Configs", "M2 4.5h12M2 11.5h12M6 2.5v4M10 9.5v4"],
        ],
    ),
    (
        "Access",
        &[
            ["access", "Access", "M3.5 7h9v7h-9zM5.5 7V4.5a2.5 2.5 0 0 1 5 0V7"],
            ["connect", "Connect", "M2 4l4 4-4 4M8 13h6"],
        ],
    ),
];

/// The entry of the menu under which a kind of log is listed.
pub fn section_of(kind: LogKind) -> &'static str {
    match kind {
        LogKind::Topic => "topics",
        LogKind::Queue => "queues",
        LogKind::RabbitStream | LogKind::RedisStream | LogKind::JetStream => "streams",
        LogKind::Bucket => "buckets",
        LogKind::RedisStrings => "",
    }
}

/// How many logs of a virtual host the pages `queues`, `streams` and `buckets` list.
pub fn counts_by_section(vhost: &Vhost) -> [usize; 3] {
    let listed_on = |page: &str| vhost.queues.values().filter(|queue| section_of(queue.kind()) == page).count();
    ["queues", "streams", "buckets"].map(listed_on)
}

pub struct Page {
    pub status: StatusCode,
    /// The page's place in the navigation.
    pub section: &'static str,
    pub title: String,
    /// Buttons and filters beside the title.
    pub controls: Html,
    pub body: Html,
    /// Whether the page renews itself.
    pub is_live: bool,
    /// A download, which is sent in place of the page.
    pub file: Option<Response>,
}

impl Page {
    pub fn live(section: &'static str, title: &str, controls: Html, body: Html) -> Self {
        Self { status: StatusCode::OK, section, title: title.to_owned(), controls, body, is_live: true, file: None }
    }

    pub fn still(section: &'static str, title: &str, controls: Html, body: Html) -> Self {
        Self { is_live: false, ..Self::live(section, title, controls, body) }
    }

    pub fn file(file: Response) -> Self {
        Self { file: Some(file), ..Self::still("", "", html! {}, html! {}) }
    }

    /// Live, so that the page appears once it can.
    pub fn failed(failure: &Failure) -> Self {
        Self {
            status: failure.status,
            ..Self::live("", "This page cannot be shown", html! {}, problem(&failure.message))
        }
    }

    pub fn render(&self, request: &Request) -> Html {
        let here = request.with(&[]);
        let title = title_in_words(&request.handles.image(), request.text("topic"), &self.title);
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="htmx-config" content=(HTMX_CONFIG);
                    @if request.page.is_empty() { base href="console/"; }
                    title { (title) " · Flotilla" }
                    @for (name, media, _) in assets::ALL {
                        @let address = url(name, &[("v", VERSION)]);
                        @if media == assets::SCRIPT { script src=(address) defer {} }
                        @else { link rel=(if media == assets::STYLE { "stylesheet" } else { "icon" }) href=(address); }
                    }
                }
                body {
                    a.skip.button href={ (here) "#content" } { "Skip to the content" }
                    (self.navigation(request))
                    div #status role="status" hx-get="status" hx-trigger="every 2s" hx-swap="innerMorph"
                        hx-config="timeout:8000" hx-sync="this:drop" { (status(request)) }
                    main #content tabindex="-1" {
                        @if self.is_live {
                            div #renew hidden hx-get=(here) hx-trigger="every 2s" hx-sync="this:drop"
                                hx-select="#content" hx-target="#content" hx-swap="outerMorph" {}
                        }
                        header { h1 { (spaced(&title)) } div.controls { (self.controls) } }
                        (self.body)
                    }
                    footer {
                        span { (who(request)) }
                        span {
                            "Times are UTC · " a href="../v1/openapi.json" { "API" }
                            " · " a href="../metrics" { "Metrics" }
                        }
                    }
                }
            }
        }
    }

    fn navigation(&self, request: &Request) -> Html {
        let current = match self.section {
            "groups" | "cursors" => "consumers",
            "acls" | "grants" | "quotas" => "access",
            section => section,
        };
        html! {
            nav aria-label="Sections" {
                p.brand { img src="icon.svg" alt=""; b { "Flotilla" } small { "node " (request.handles.node_id()) } }
                form role="search" action="search" {
                    input type="search" name="find" value=(request.text("find")) placeholder="Search names"
                        aria-label="Search all names";
                }
                @for (heading, sections) in MENU {
                    div.group role="group" aria-label=[(!heading.is_empty()).then_some(heading)] {
                        @if !heading.is_empty() { span aria-hidden="true" { (heading) } }
                        @for [page, label, icon] in sections {
                            a href=(url(page, &[])) aria-current=[(*page == current).then_some("page")] {
                                svg viewBox="0 0 16 16" aria-hidden="true" { path d=(icon) {} }
                                (label)
                            }
                        }
                    }
                }
            }
        }
    }
}

fn who(request: &Request) -> Html {
    let access = &request.handles.access;
    let principal = &request.caller.principal;
    html! {
        @if principal.lacks_login() {
            "Authentication is not required: anyone who can reach this port has the same access as you."
            @if !request.handles.image().security().users.is_empty() { " " a href="../?login" { "Log in" } }
        } @else {
            "Logged in as " b { (principal.name()) } "."
            @if access.tokens().time_left(&request.caller).is_none() {
                " Close the browser to log out."
            } @else if let Some(address) = &access.settings().logout_url {
                " " a href=(address) { "Log out" }
            }
        }
    }
}

/// Names the nodes that are missing. The notice about this node is sent ahead, and the browser shows it when requests
/// fail.
pub fn status(request: &Request) -> Html {
    let image = request.handles.image();
    let me = request.handles.node_id();
    let scheme = if request.caller.is_encrypted() { "https" } else { "http" };
    let others = html! {
        @for node in image.nodes.keys().filter(|node| **node != me && request.handles.is_alive(**node)) {
            @if let Some(address) = request.address(*node, ListenerKind::Admin) {
                " " a href={ (scheme) "://" (address) "/" } { "Open node " (node) }
            }
        }
    };
    html! {
        p.notice.bad.ended { b { "Your session has ended." } " Reload the page to log in again." }
        p.notice.bad.lost { b { "Node " (me) " is not responding." } " This page is out of date." (others) }
        @for node in image.nodes.keys().copied() {
            @if !request.handles.is_alive(node) {
                p.notice.bad { b { "Node " (node) " is unreachable." } " Its statistics are not included." (others) }
            }
        }
    }
}
