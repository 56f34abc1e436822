//! Adds an application, as `flotilla user add --app` does, and shows its client configurations once.

use maud::{Html, html};
use model::NodeId;
use node_cluster::ListenerKind;
use node_services::applications::{self, Application, ApplicationError, CA_FILE, Endpoints, Existing, client_files};

use super::{current_image, report, secret, warning_if_unenforced};
use crate::actions::Field::Line;
use crate::actions::{Action, Step};
use crate::failure::Result;
use crate::request::Request;
use crate::text::url;
use crate::widgets::warning;

pub(super) const ACTIONS: &[Action] = &[Action {
    name: "add-application",
    title: "Add application",
    section: "access",
    fields: &[
        Line("name", "Name", "The name of the user, and of its virtual host for AMQP and NATS, such as shop"),
        Line(
            "prefix",
            "Prefix",
            "The start of its Kafka and Redis names, such as “shop.”. See docs/operate/applications.md",
        ),
    ],
    run: |request| Box::pin(add(request)),
}];

async fn add(request: &Request) -> Result<Step> {
    let name = request.required("name")?;
    let application = Application::new(name, request.text("prefix"))?;
    if !request.is_confirmed() {
        return plan(request, &application).await;
    }

    let added = Box::pin(applications::add(&request.handles, &request.caller, &application, None)).await?;
    let endpoints = endpoints(request);
    let files = client_files(&application, &added.password, &endpoints, CA_FILE)?;
    let details = html! {
        @for text in &added.warnings { (warning(text)) }
        (warning_if_unenforced(request))
        p { b { "Save these files now." } " They contain the password, which cannot be shown again." }
        (ca_instructions(request, &endpoints))
        @for file in files.iter().filter(|file| file.has_password) { (secret(file.name, &file.text)) }
    };
    Ok(report(format!("Added the application {name}."), url("user", &[("user", name)]), &added.lagging, details))
}

async fn plan(request: &Request, application: &Application<'_>) -> Result<Step> {
    let name = application.name();
    let image = current_image(request).await?;
    if image.security().users.contains_key(name) {
        return Err(ApplicationError::UserExists { name: name.to_owned() }.into());
    }
    let warnings = application.check(&Existing::of(&image))?;
    Ok(Step::Plan(html! {
        p { "Adds the user " b { (name) } " with a generated password, and shows the client configurations once." }
        p {
            "In Kafka and Redis, the application can use the names that start with “" (application.prefix()) "”."
            " In AMQP and NATS, it can use the virtual host “" (name) "”. These commands add the same permissions:"
        }
        pre { code { (application.commands(&Existing::default()).join("\n")) } }
        @for text in &warnings { (warning(text)) }
        (warning_if_unenforced(request))
    }))
}

fn endpoints(request: &Request) -> Endpoints {
    let image = request.handles.image();
    let mut nodes: Vec<NodeId> = image.nodes.keys().copied().collect();
    nodes.sort_by_key(|node| !request.handles.is_alive(*node));
    let addresses = |kind| nodes.iter().filter_map(|node| request.address(*node, kind)).collect::<Vec<_>>();

    let ca = image.security().authority_certificates();
    let has_tls = !ca.is_empty() || request.handles.access.has_certificate();
    Endpoints {
        kafka: addresses(ListenerKind::Kafka),
        amqp: addresses(ListenerKind::Amqp),
        redis: addresses(ListenerKind::Redis),
        nats: addresses(ListenerKind::Nats),
        ca: has_tls.then_some(ca),
    }
}

/// A node does not know the CA of a certificate that the operator has provided.
fn ca_instructions(request: &Request, endpoints: &Endpoints) -> Html {
    if endpoints.ca.is_none() {
        return warning("the cluster has no CA, so the client configurations do not use TLS");
    }
    html! {
        p { "The clients read the CA certificate from " code { (CA_FILE) } " in their working directory." }
        @if request.handles.access.settings().certificate.is_some() {
            p { "This node has its own certificate. Use the certificate of the CA that signed it." }
        } @else {
            p { a.button href="../v1/tls/ca" download=(CA_FILE) { "Download " (CA_FILE) } }
        }
    }
}
