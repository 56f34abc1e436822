//! Where the queues of RabbitMQ go in Flotilla: their virtual host, their names, and the clashes there.
//!
//! The cluster keeps no migration for RabbitMQ. Instead, the import binds each queue to an internal exchange that is
//! named after the source, with the queue's name at the source as the key. This *mark* tells a repeated import from
//! the import of another broker, stores `--rename`, and is deleted with its queue. No client can publish through it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use anyhow::{Result, ensure};
use model::controller::topology::{DEFAULT_VHOST, LogKind};
use model::limits::NAME_BYTES_MAX;
use regex::Regex;
use serde_json::{Value, json};

use super::import::preview;
use super::inventory::{Inventory, is_lasting, label, rows, setting, text};
use crate::Context;
use crate::clash::{Arrival, Binding, Clash, Clashes, Target};
use crate::endpoint::Protocol;
use crate::rename::Renames;
use crate::source::{Log, Side};

/// Begins the name of the exchange of a mark.
const MARK: &str = "imported-from.";

pub struct Placement {
    /// The first `host:port` of the source, or of its old URL in `--source`.
    address: String,
    /// The value of `--vhost`, unless the queues keep their virtual hosts.
    vhost: Option<String>,
    /// By the virtual host at the source.
    renames: BTreeMap<String, Renames>,
    /// The queues that `--rename NAME=NAME` merges with Flotilla's queue of that name.
    merged: BTreeSet<String>,
}

impl Placement {
    /// Fails for a wrong `--vhost` or `--rename`.
    pub fn new(context: &Context, inventory: &Inventory, target: &Target) -> Result<Self> {
        let url = context.named.as_ref().unwrap_or(&context.source.url);
        let address = url.split(['/', ',']).nth(2).unwrap_or_default().to_owned();
        let vhost = Some(context.vhost.clone()).filter(|vhost| vhost != DEFAULT_VHOST);
        let vhosts = rows(&inventory.definitions["vhosts"]);
        let remedy = "name one in the URL, as in amqp://HOST/shop or amqp://HOST/%2F";
        ensure!(vhost.is_none() || vhosts.len() == 1, "--vhost takes the queues of only one virtual host: {remedy}");

        let given = &context.renames.0;
        for (old, new) in given {
            let count = inventory.queues.iter().filter(|queue| is_lasting(queue) && text(queue, "name") == old).count();
            ensure!(count > 0, "--rename {old}={new}: the source has no queue {old}, or --only does not select it");
            ensure!(count == 1, "--rename {old}={new}: several virtual hosts have a queue {old}: {remedy}");
        }

        let merged = given.iter().filter(|(old, new)| old == new).map(|(old, _)| old.clone()).collect();
        let mut placement = Self { address, vhost, renames: BTreeMap::new(), merged };
        for vhost in vhosts.iter().map(|vhost| text(vhost, "name")) {
            let queues = inventory.queues.iter().filter(|queue| is_lasting(queue) && queue["vhost"] == vhost);
            let names: BTreeSet<String> = queues.map(|queue| text(queue, "name").to_owned()).collect();
            let mut given = context.renames.clone();
            given.0.retain(|old, _| names.contains(old));

            let exchange = placement.mark(vhost);
            let marks = target.bindings.iter().filter(|it| it.exchange == exchange);
            let marks = marks.filter(|it| it.vhost == placement.vhost_of(vhost));
            let stored = Renames(marks.map(|it| (it.key.clone(), it.destination.clone())).collect());
            let renames = stored.extended(&given, Protocol::Amqp, &names, |queue| stored.0.contains_key(queue))?;
            placement.renames.insert(vhost.to_owned(), renames);
        }
        Ok(placement)
    }

    /// The virtual host in Flotilla for one of the source.
    pub fn vhost_of<'a>(&'a self, vhost: &'a str) -> &'a str {
        self.vhost.as_deref().unwrap_or(vhost)
    }

    /// The name in Flotilla of a queue of the source.
    pub fn name_of<'a>(&'a self, queue: &'a Value) -> &'a str {
        let name = text(queue, "name");
        self.renames.get(text(queue, "vhost")).map_or(name, |renames| renames.name_on(Side::Flotilla, name))
    }

    /// The exchange that marks the queues from one virtual host of the source.
    fn mark(&self, vhost: &str) -> String {
        let mut name = format!("{MARK}{}", self.address);
        if vhost != DEFAULT_VHOST {
            name += &format!("/{vhost}");
        }
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        name
    }

    /// The clashes, by the labels of the queues at the source.
    pub async fn clashes(&self, admin: &str, inventory: &Inventory, target: &Target) -> Result<Clashes> {
        let mut marks = BTreeMap::<(&str, &str), Vec<&Binding>>::new();
        for mark in target.bindings.iter().filter(|it| it.exchange.starts_with(MARK)) {
            marks.entry((mark.vhost.as_str(), mark.destination.as_str())).or_default().push(mark);
        }

        let mut clashes = Clashes::new();
        // The labels of the queues that the import decides about: in Flotilla, and at the source.
        let mut undecided = BTreeMap::new();
        for queue in inventory.queues.iter().filter(|queue| is_lasting(queue)) {
            let Some(renames) = self.renames.get(text(queue, "vhost")) else { continue };
            let log = Log { name: text(queue, "name").to_owned(), partitions: 1, ..Log::default() };
            let vhost = self.vhost_of(text(queue, "vhost"));
            let name = self.name_of(queue);
            let marks = marks.get(&(vhost, name)).map(Vec::as_slice).unwrap_or_default();
            let exchange = self.mark(text(queue, "vhost"));
            let is_own =
                self.merged.contains(&log.name) || marks.iter().any(|it| it.exchange == exchange && it.key == log.name);
            if let Some(mark) = marks.first().filter(|_| !is_own) {
                let source = format!("amqp://{}", &mark.exchange[MARK.len()..]);
                clashes.insert(label(queue), Clash::with_migration(Protocol::Amqp, name, &source));
                continue;
            }

            let occupant = target.occupant(vhost, name);
            let is_used = !is_own && occupant.is_some_and(|it| it.is_used);
            let arrival = Arrival { protocol: Protocol::Amqp, vhost, log: &log, renames };
            let clash = target.check(&arrival, ready(Ok(is_used))).await?;
            // The import lets a queue take over an unused topic, or one that an operator has marked for that.
            let may_take_topic = occupant.is_some_and(|it| it.kind == LogKind::Topic)
                && target.owner(vhost, name).is_none()
                && queue["type"] != "stream";
            if may_take_topic || (occupant.is_some() && clash.is_none()) {
                undecided.insert(label(&json!({ "vhost": vhost, "name": name })), label(queue));
            }
            if let Some(clash) = clash {
                clashes.insert(label(queue), clash);
            }
        }

        if !undecided.is_empty() {
            Box::pin(self.ask_import(admin, inventory, &undecided, &mut clashes)).await;
        }
        Ok(clashes)
    }

    /// Lets the dry run of the import decide. That needs a login, and without a report no topic is taken over.
    async fn ask_import(
        &self,
        admin: &str,
        inventory: &Inventory,
        undecided: &BTreeMap<String, String>,
        clashes: &mut Clashes,
    ) {
        let definitions = self.definitions(inventory);
        let queues = rows(&definitions["queues"]).iter().filter(|row| undecided.contains_key(&label(row)));
        let document = json!({ "vhosts": definitions["vhosts"], "queues": Vec::from_iter(queues) });
        let Ok(report) = preview(admin, &document).await else { return };

        for queue in undecided.values() {
            clashes.remove(queue);
        }
        for row in rows(&report["left_out"]).iter().filter(|row| row["kind"] == "queue") {
            if let Some(queue) = undecided.get(&label(row)) {
                let reason = format!("Flotilla rejects the queue: {}", text(row, "reason").trim_end_matches('.'));
                clashes.insert(queue.clone(), Clash::new(Protocol::Amqp, reason));
            }
        }
    }

    /// The definitions to import, with the names of Flotilla and with the marks.
    pub fn definitions(&self, inventory: &Inventory) -> Value {
        let mut definitions = inventory.definitions.clone();
        let policies = self.policies_for_new_names(inventory);
        append(&mut definitions, "policies", policies);

        let uses_default_exchange = |queue: &&Value| setting(queue, "dead-letter-exchange").is_some_and(|it| it == "");
        let direct: BTreeSet<String> = inventory.queues.iter().filter(uses_default_exchange).map(label).collect();
        for (list, listed) in definitions.as_object_mut().into_iter().flatten() {
            for row in listed.as_array_mut().into_iter().flatten() {
                self.place(list, row, &direct);
            }
        }

        let mut exchanges = BTreeMap::new();
        let mut bindings = Vec::new();
        for queue in rows(&inventory.definitions["queues"]) {
            let exchange = self.mark(text(queue, "vhost"));
            let vhost = self.vhost_of(text(queue, "vhost"));
            bindings.push(json!({
                "vhost": vhost, "source": exchange, "routing_key": queue["name"],
                "destination": self.name_of(queue), "destination_type": "queue", "arguments": {},
            }));
            let row = json!({
                "vhost": vhost, "name": exchange, "type": "direct",
                "durable": true, "auto_delete": true, "internal": true, "arguments": {},
            });
            exchanges.insert(label(&row), row);
        }
        append(&mut definitions, "exchanges", exchanges.into_values().collect());
        append(&mut definitions, "bindings", bindings);
        definitions
    }

    /// Changes the names in one row. The queues in `direct` send their dead letters through the default exchange,
    /// where the routing key is the name of a queue.
    fn place(&self, list: &str, row: &mut Value, direct: &BTreeSet<String>) {
        let fields: &[&str] = match list {
            "queues" if direct.contains(&label(row)) => &["/name", "/arguments/x-dead-letter-routing-key"],
            "queues" => &["/name"],
            "bindings" if text(row, "destination_type") == "queue" => &["/destination"],
            "policies" if row.pointer("/definition/dead-letter-exchange").is_some_and(|it| it == "") => {
                &["/definition/dead-letter-routing-key"]
            }
            _ => &[],
        };
        if let Some(renames) = self.renames.get(text(row, "vhost")) {
            for field in fields {
                if let Some(Value::String(name)) = row.pointer_mut(field)
                    && let Some(new) = renames.0.get(name.as_str())
                {
                    name.clone_from(new);
                }
            }
        }

        let field = if list == "vhosts" { "name" } else { "vhost" };
        if let (Some(vhost), Some(Value::String(name))) = (&self.vhost, row.get_mut(field)) {
            name.clone_from(vhost);
        }
    }

    /// A copy of each policy that matches the old name of a queue, but not its new name.
    fn policies_for_new_names(&self, inventory: &Inventory) -> Vec<Value> {
        let mut copies = Vec::new();
        for queue in rows(&inventory.definitions["queues"]) {
            let old = text(queue, "name");
            let new = self.name_of(queue);
            if old == new {
                continue;
            }
            let is_for_queues = |it: &&Value| it["vhost"] == queue["vhost"] && it["apply-to"] != "exchanges";
            for policy in rows(&inventory.definitions["policies"]).iter().filter(is_for_queues) {
                if Regex::new(text(policy, "pattern")).is_ok_and(|it| it.is_match(old) && !it.is_match(new)) {
                    let mut copy = policy.clone();
                    copy["name"] = format!("{}.{new}", text(policy, "name")).into();
                    copy["pattern"] = format!("^{}$", regex::escape(new)).into();
                    copies.push(copy);
                }
            }
        }
        copies
    }
}

fn append(definitions: &mut Value, list: &str, more: Vec<Value>) {
    definitions[list] = rows(&definitions[list]).iter().cloned().chain(more).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bindings_dead_letters_and_policies_follow_a_queue_to_its_new_name_and_virtual_host() {
        let queue = |name: &str, exchange: &str| {
            let arguments = json!({ "x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": "orders" });
            json!({ "vhost": "/", "name": name, "arguments": arguments })
        };
        let queues = vec![queue("orders", "failed"), queue("retry", "")];
        let definition = json!({ "dead-letter-exchange": "", "dead-letter-routing-key": "orders" });
        let definitions = json!({
            "vhosts": [{ "name": "/" }],
            "queues": queues,
            "bindings": [
                { "vhost": "/", "destination": "orders", "destination_type": "queue", "routing_key": "orders" },
                { "vhost": "/", "destination": "orders", "destination_type": "exchange" },
            ],
            "policies": [
                { "vhost": "/", "name": "exact", "pattern": "^orders$", "definition": {} },
                { "vhost": "/", "name": "all", "pattern": ".*", "definition": definition },
            ],
        });
        let renames = BTreeMap::from([("/".to_owned(), Renames::parse(&["orders=shop.orders".to_owned()]).unwrap())]);
        let address = "rabbit:5672".to_owned();
        let placement = Placement { address, vhost: Some("shop".to_owned()), renames, merged: BTreeSet::new() };

        let placed = placement.definitions(&Inventory { definitions, queues, ..Inventory::default() });
        for (field, expected) in [
            ("/vhosts/0/name", "shop"),
            ("/queues/0/vhost", "shop"),
            ("/queues/0/name", "shop.orders"),
            ("/queues/0/arguments/x-dead-letter-routing-key", "orders"),
            ("/queues/1/arguments/x-dead-letter-routing-key", "shop.orders"),
            ("/bindings/0/destination", "shop.orders"),
            ("/bindings/0/routing_key", "orders"),
            ("/bindings/1/destination", "orders"),
            ("/bindings/2/source", "imported-from.rabbit:5672"),
            ("/bindings/2/routing_key", "orders"),
            ("/bindings/2/destination", "shop.orders"),
            ("/policies/1/definition/dead-letter-routing-key", "shop.orders"),
            ("/policies/2/pattern", r"^shop\.orders$"),
            ("/policies/2/vhost", "shop"),
        ] {
            assert_eq!(placed.pointer(field).and_then(Value::as_str), Some(expected), "{field}");
        }
        assert_eq!(rows(&placed["policies"]).len(), 3);
    }
}
