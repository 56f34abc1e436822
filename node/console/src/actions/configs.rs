//! Changes the configs of a topic, of the cluster or of a node.

use std::collections::BTreeMap;

use maud::html;
use model::controller::ConfigResource;
use node_base::config::units::kafka_setting;
use node_cluster::unknown_setting;

use super::Field::{Key, Keys};
use super::{Action, Step, keys};
use crate::failure::{Failure, Result};
use crate::request::Request;
use crate::settings::{Offer, cluster_config, config, topic_configs};
use crate::text::{counted, url};
use crate::widgets::table;

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "configure-topic",
        title: "Configure topic",
        section: "topics",
        fields: &[Keys("configs", "Configs (leave a field empty to use the default)", of_topic)],
        run: |request| Box::pin(configure_topic(request)),
    },
    Action {
        name: "configure-cluster",
        title: "Change config",
        section: "configs",
        fields: &[Key("configs", cluster_config)],
        run: |request| Box::pin(configure_cluster(request)),
    },
];

fn of_topic(request: &Request) -> Vec<Offer> {
    topic_configs(request, request.topic().ok().as_deref())
}

async fn configure_topic(request: &Request) -> Result<Step> {
    let name = request.topic()?.name.clone();
    let next = url("topic", &[("topic", &name)]);
    configure(request, ConfigResource::Topic(name), &of_topic(request), next).await
}

async fn configure_cluster(request: &Request) -> Result<Step> {
    let offers = cluster_config(request);
    if offers.is_empty() {
        return Err(Failure::invalid(unknown_setting(request.text("config"))));
    }
    let resource = match request.given("node") {
        Some(_) => ConfigResource::Node(request.node()?.id),
        None => ConfigResource::Cluster,
    };
    configure(request, resource, &offers, url("configs", &[("node", request.text("node"))])).await
}

async fn configure(request: &Request, resource: ConfigResource, offers: &[Offer], next: String) -> Result<Step> {
    let mut set = BTreeMap::new();
    let mut unset = Vec::new();
    // Of two values for one name, the later counts.
    for (key, text) in BTreeMap::from_iter(keys::changed(request, "configs", offers)?) {
        if text.is_empty() {
            unset.push(key);
        } else {
            let value = kafka_setting(&key, &text, drop).map_err(Failure::invalid)?;
            set.insert(key, value);
        }
    }

    let changes = request
        .handles
        .cluster
        .settings()
        .change_configs(&request.caller, resource, set, unset, !request.is_confirmed())
        .await?;
    if request.is_confirmed() {
        return Ok(Step::Done(format!("Changed {}.", counted(changes.len() as u64, "config")), next));
    }

    let rows = html! {
        @for change in &changes {
            tr {
                td { (change.key) }
                @for value in [&change.before, &change.after] {
                    td { @if let Some(value) = value { (config(&change.key, value)) } @else { "the default" } }
                }
            }
        }
    };
    let plan = table(&["Config", "Current", "New"], "Nothing changes.", rows);
    if changes.iter().any(|change| change.key.contains("retention") || change.key.contains("cleanup")) {
        let warning = "Reducing the retention or changing the cleanup policy can permanently delete records.";
        return Ok(Step::Warning(html! { (plan) p { (warning) } }));
    }
    Ok(Step::Plan(plan))
}
