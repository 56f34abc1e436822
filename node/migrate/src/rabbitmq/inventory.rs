//! The part of a RabbitMQ cluster that a migration selects. Invariant: the definitions contain no URI of a shovel or a
//! federation link, which can hold a password, and no object that the printed script has created.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use node_base::config::Secret;
use serde_json::{Value, json};

use crate::args::is_selected;
use crate::assess::MovingSets;
use crate::endpoint::Endpoint;
use crate::web::SourceApi;

/// Begins the names of the script's shovels, exchanges and operator policies.
pub const OWN_PREFIX: &str = "flotilla-migrate.";

pub const USERS_REMEDY: &str = "Use a source user with the tag administrator.";
pub const VHOST_REMEDY: &str = "Give the source user a permission in the virtual host. Its patterns can be empty.";

/// The lists from which definitions are assembled if the user may not export them, with their fields.
const LISTS: [(&str, &str); 5] = [
    ("vhosts", "name,metadata"),
    ("policies", "vhost,name,pattern,apply-to,definition,priority"),
    ("queues", "vhost,name,durable,auto_delete,arguments"),
    ("exchanges", "vhost,name,type,durable,auto_delete,internal,arguments"),
    ("bindings", "vhost,source,destination,destination_type,routing_key,arguments"),
];

/// Without `url`, the API is at its default port on the first host of the source.
pub fn management_api(source: &Endpoint, url: Option<&str>) -> anyhow::Result<SourceApi> {
    let mut credentials = source.credentials.clone();
    credentials.user.get_or_insert_with(|| ("guest".to_owned(), Secret::new("guest")));
    let (host, _) = source.addresses[0].rsplit_once(':').unwrap_or_default();
    let default = format!("{host}:{}", if credentials.tls.is_some() { 15671 } else { 15672 });
    SourceApi::new(url.unwrap_or(&default).trim_end_matches('/').trim_end_matches("/api"), credentials)
}

/// Gets `/api/PATH`, which the user must be allowed to read.
pub async fn get(api: &SourceApi, path: &str) -> anyhow::Result<Value> {
    let remedy = "check --source-user and its password, and give the user the tag monitoring or administrator";
    let response = api.get(&format!("api/{path}")).await?;
    response.with_context(|| format!("RabbitMQ denies the user {} access to /api/{path}: {remedy}", api.user()))
}

#[derive(Default)]
pub struct Inventory {
    pub overview: Value,
    pub definitions: Value,
    /// With their statistics and their effective policies.
    pub queues: Vec<Value>,
    /// The queues and exchanges between which messages are routed.
    pub sets: Vec<BTreeSet<String>>,
    /// The queues that are in one of the sets, but are not selected.
    pub left_behind: Vec<String>,
    /// Whether the user may not read users, permissions and parameters.
    pub lacks_users: bool,
    /// The selected virtual hosts in which the user has no permission.
    pub hidden_vhosts: Vec<String>,
}

impl Inventory {
    /// An empty `vhost` selects all virtual hosts.
    pub async fn read(api: &SourceApi, vhost: &str, only: &[String]) -> anyhow::Result<Self> {
        let mut inventory = Self { overview: get(api, "overview").await?, ..Self::default() };
        if let Some(definitions) = api.get("api/definitions").await? {
            ensure!(definitions.is_object(), "{} is not RabbitMQ's management API", api.url);
            inventory.definitions = definitions;
        } else {
            inventory.lacks_users = true;
            for (list, columns) in LISTS {
                inventory.definitions[list] = get(api, &format!("{list}?columns={columns}")).await?;
            }
        }
        inventory.queues = rows(&get(api, "queues?enable_queue_totals=true").await?).to_vec();
        let exchanges = get(api, "exchanges").await?;

        inventory.select_vhost(vhost);
        let vhosts = rows(&inventory.definitions["vhosts"]);
        ensure!(vhost.is_empty() || !vhosts.is_empty(), "the source user sees no virtual host {vhost}");
        // Without a permission, the lists of a virtual host are empty. A readable one has its default exchanges.
        let readable: BTreeSet<&str> = rows(&exchanges).iter().map(|exchange| text(exchange, "vhost")).collect();
        let hidden = vhosts.iter().map(|vhost| text(vhost, "name")).filter(|name| !readable.contains(name));
        inventory.hidden_vhosts = hidden.map(str::to_owned).collect();

        inventory.drop_transient_and_secret();
        inventory.select_queues(only, rows(&exchanges));
        ensure!(only.is_empty() || !inventory.queues.is_empty(), "no queue matches --only");
        Ok(inventory)
    }

    pub fn version(&self) -> &str {
        text(&self.overview, "rabbitmq_version")
    }

    /// Quorum queues have a default delivery limit since RabbitMQ 4.0.
    pub fn has_default_delivery_limit(&self) -> bool {
        !self.version().starts_with("3.")
    }

    fn select_vhost(&mut self, vhost: &str) {
        if !vhost.is_empty() {
            self.queues.retain(|queue| queue["vhost"] == vhost);
            retain(&mut self.definitions, |list, row| {
                row.get(if list == "vhosts" { "name" } else { "vhost" }).is_none_or(|name| name == vhost)
            });
        }
    }

    fn drop_transient_and_secret(&mut self) {
        let lasting = self.queues.iter().filter(|queue| is_lasting(queue));
        let lasting: BTreeSet<String> = lasting.map(label).collect();
        retain(&mut self.definitions, |list, row| match list {
            "queues" => lasting.contains(&label(row)),
            "bindings" if row["source"] == "" || text(row, "source").starts_with(OWN_PREFIX) => false,
            "bindings" => row["destination_type"] != "queue" || lasting.contains(&qualified(row, "destination")),
            "global_parameters" => row["value"] != json!([]),
            _ => !text(row, "name").starts_with(OWN_PREFIX),
        });

        for list in ["parameters", "global_parameters"] {
            let parameters = self.definitions.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
            let others = parameters.filter(|parameter| parameter["component"] != "vhost-limits");
            for parameter in others.filter_map(Value::as_object_mut) {
                parameter.remove("value");
            }
        }
    }

    /// Also drops the exchanges of the other queues, so that a publisher that moves too early gets an error.
    fn select_queues(&mut self, only: &[String], exchanges: &[Value]) {
        let routes = self.routes(exchanges);
        let unselected = self.queues.extract_if(.., |queue| !is_selected(only, text(queue, "name")));
        let unselected: BTreeSet<String> = unselected.map(|queue| member("queue", &queue, "name")).collect();
        let selected: BTreeSet<String> = self.queues.iter().map(|queue| member("queue", queue, "name")).collect();

        let mut dropped = unselected.clone();
        for set in routes.list() {
            if !set.is_disjoint(&selected) {
                self.left_behind.extend(set.intersection(&unselected).cloned());
                self.sets.push(set);
            } else if !set.is_disjoint(&unselected) {
                dropped.extend(set);
            }
        }
        self.drop_definitions(&dropped);
    }

    /// Removes the queues with these labels, and all that must move with them. Returns the removed queues.
    pub fn leave_out<'a>(&mut self, labels: impl Iterator<Item = &'a String>) -> Vec<Value> {
        let mut dropped: BTreeSet<String> = labels.map(|label| format!("queue {label}")).collect();
        for set in &self.sets {
            if !set.is_disjoint(&dropped) {
                dropped.extend(set.iter().cloned());
            }
        }
        self.drop_definitions(&dropped);
        self.queues.extract_if(.., |queue| dropped.contains(&member("queue", queue, "name"))).collect()
    }

    fn drop_definitions(&mut self, dropped: &BTreeSet<String>) {
        retain(&mut self.definitions, |list, row| match list {
            "queues" => !dropped.contains(&member("queue", row, "name")),
            "exchanges" => !dropped.contains(&member("exchange", row, "name")),
            "bindings" => !dropped.contains(&member(text(row, "destination_type"), row, "destination")),
            _ => true,
        });
    }

    /// Follows bindings, dead-letter exchanges and alternate exchanges.
    fn routes(&self, exchanges: &[Value]) -> MovingSets {
        let mut sets = MovingSets::default();
        let mut join = |from: String, to: String| sets.join(&[from, to]);
        let beside =
            |kind, row: &Value, name: &Value| member(kind, &json!({ "vhost": row["vhost"], "name": name }), "name");
        for row in rows(&self.definitions["bindings"]) {
            join(member("exchange", row, "source"), member(text(row, "destination_type"), row, "destination"));
        }
        for queue in self.queues.iter().filter(|queue| is_movable(queue)) {
            let target = match (setting(queue, "dead-letter-exchange"), setting(queue, "dead-letter-routing-key")) {
                (Some(exchange), _) if exchange != "" => beside("exchange", queue, exchange),
                (Some(_), Some(key)) => beside("queue", queue, key),
                _ => continue,
            };
            join(member("queue", queue, "name"), target);
        }
        for exchange in exchanges.iter().filter(|row| row["name"] != "" && !text(row, "name").starts_with(OWN_PREFIX)) {
            let mut policies = rows(&self.definitions["policies"]).iter();
            let policy = policies.find(|it| it["name"] == exchange["policy"] && it["vhost"] == exchange["vhost"]);
            let of_policy = policy.and_then(|policy| policy["definition"].get("alternate-exchange"));
            if let Some(alternate) = exchange["arguments"].get("alternate-exchange").or(of_policy) {
                join(member("exchange", exchange, "name"), beside("exchange", exchange, alternate));
            }
        }
        sets
    }
}

/// Whether the queue is imported.
pub fn is_lasting(queue: &Value) -> bool {
    queue["durable"] == true && queue["exclusive"] != true
}

/// A shovel that reconnects would make RabbitMQ delete an auto-delete queue with its messages.
pub fn is_movable(queue: &Value) -> bool {
    is_lasting(queue) && queue["auto_delete"] != true
}

/// The value of a queue's argument, or else of its policy. `key` has no `x-`.
pub fn setting<'a>(queue: &'a Value, key: &str) -> Option<&'a Value> {
    queue["arguments"].get(format!("x-{key}")).or(queue["effective_policy_definition"].get(key))
}

/// Keeps the rows of a definitions document for which `keep` holds. `keep` also gets the name of the row's list.
pub fn retain(definitions: &mut Value, mut keep: impl FnMut(&str, &Value) -> bool) {
    for (list, rows) in definitions.as_object_mut().into_iter().flatten() {
        if let Some(rows) = rows.as_array_mut() {
            rows.retain(|row| keep(list, row));
        }
    }
}

pub fn rows(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub fn text<'a>(row: &'a Value, field: &str) -> &'a str {
    row[field].as_str().unwrap_or_default()
}

/// The name of an object, with its virtual host unless that is the default.
pub fn label(row: &Value) -> String {
    qualified(row, "name")
}

fn qualified(row: &Value, field: &str) -> String {
    match text(row, "vhost") {
        "" | "/" => text(row, field).to_owned(),
        vhost => format!("{} (vhost {vhost})", text(row, field)),
    }
}

fn member(kind: &str, row: &Value, field: &str) -> String {
    format!("{kind} {}", qualified(row, field))
}
