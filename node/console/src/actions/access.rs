//! The actions that manage users and their permissions. Only an authenticated administrator can use them.
//!
//! Each action proposes its change through the same service as the admin API, which authorizes the caller again and
//! writes the audit log. Before that, [`rehearse`] applies the change to a copy of the metadata, so that nobody
//! confirms a change that the controller would reject.
//!
//! Invariants: a password is read only from the body of the confirmation, so no form or plan repeats it. A generated
//! password appears only in the details of [`Step::Report`], which are not logged.

mod applications;
mod quotas;
mod rules;
mod users;

use std::sync::Arc;

use axum::http::StatusCode;
use maud::{Html, html};
use model::NodeId;
use model::controller::Image;
use model::controller::security::{Authorization, Security, SecurityChange};

use super::{Action, Step};
use crate::failure::{Failure, Result};
use crate::request::Request;
use crate::widgets::warning;

pub(super) const ALL: &[&[Action]] = &[applications::ACTIONS, quotas::ACTIONS, rules::ACTIONS, users::ACTIONS];

/// An older image could still count a removed administrator, or show a revoked permission.
async fn current_image(request: &Request) -> Result<Arc<Image>> {
    let image = request.handles.confirmed_image().await;
    image.ok_or_else(|| Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the controller is not responding"))
}

/// Fails if the controller would reject `change` in the state `image`.
fn rehearse(image: &Image, change: &SecurityChange) -> Result<()> {
    Ok(Security::clone(image.security()).apply(change.clone())?)
}

/// Returns the nodes that have not confirmed the change.
async fn commit(request: &Request, change: SecurityChange) -> Result<Vec<NodeId>> {
    Ok(Box::pin(request.handles.cluster.security().secure_one(&request.caller, change)).await?)
}

fn report(message: String, next: String, lagging: &[NodeId], details: Html) -> Step {
    let details = html! {
        @for node in lagging {
            (warning(&format!("node {node} has not confirmed the change, and may still use the old settings")))
        }
        (details)
    };
    Step::Report { message, details, next }
}

fn warning_if_unenforced(request: &Request) -> Html {
    html! {
        @if request.handles.access.switches().authorization != Authorization::Closed {
            (warning("permissions are not enforced until you enable authorization with `flotilla acl mode closed`"))
        }
    }
}

/// A text with a password. The browser removes the element when it leaves the page (`console.js`).
fn secret(title: &str, text: &str) -> Html {
    html! { div.example.secret { h3 { (title) } button.copy type="button" { "Copy" } pre { code { (text) } } } }
}
