//! Routes a message through exchanges to queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Exchange, Queue, Vhost};
use crate::exchange::{Destination, Routed};
use crate::planted::{self, Bug};

/// The queues that a published message reaches through the bindings of its exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The queues that get the message at once, without duplicates and ordered by name.
    pub queues: Vec<Arc<Queue>>,
    /// The queues that get the message after a delay, because they are behind a delayed-message exchange. The list has
    /// no duplicates. A queue that is also in `queues` gets the message twice.
    pub late: Vec<Arc<Queue>>,
}

/// A message was published to an exchange that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no such exchange")]
pub struct NoExchange;

impl Vhost {
    /// Finds the queues that get a message published to `exchange`. The empty name is the default exchange, which
    /// routes by queue name. An unmatched message goes to the declared alternate exchange, or else to the one that
    /// `by_policy` returns. To end cycles, each exchange is visited at most once without a delay and once with one.
    pub fn route(
        &self,
        exchange: &str,
        message: &Routed<'_>,
        by_policy: impl Fn(&Exchange) -> Option<String>,
    ) -> Result<Route, NoExchange> {
        if exchange.is_empty() {
            let queues: BTreeMap<_, _> = message.keys.iter().filter_map(|key| Some((key, self.queue(key)?))).collect();
            return Ok(Route { queues: queues.into_values().cloned().collect(), late: Vec::new() });
        }
        let (name, first) = self.exchanges.get_key_value(exchange).ok_or(NoExchange)?;
        let mut asked = BTreeSet::from([(&**name, false)]);
        let mut waiting = vec![(first, false)];
        let mut queues: BTreeMap<(&str, bool), &Arc<Queue>> = BTreeMap::new();
        while let Some((exchange, is_late)) = waiting.pop() {
            let is_late = is_late || (message.waits && exchange.spec.delayed);
            let is_first = asked.len() == 1;
            let keys = if planted::is(Bug::CopiesForgotten) && !is_first { &message.keys[..1] } else { message.keys };
            let mut next = Vec::new();
            let mut fits = false;
            exchange.bindings.each(&Routed { keys, ..*message }, |destination| {
                fits = true;
                match destination {
                    Destination::Queue(name) => {
                        queues.extend(self.queue(name).map(|queue| ((name.as_str(), is_late), queue)));
                    }
                    Destination::Exchange(name) => next.push(name.as_str()),
                }
            });
            let alternate = if fits { None } else { exchange.spec.alternate.clone().or_else(|| by_policy(exchange)) };
            for name in next.into_iter().chain(alternate.as_deref()) {
                let Some((name, exchange)) = self.exchanges.get_key_value(name) else { continue };
                if asked.insert((name, is_late)) {
                    waiting.push((exchange, is_late));
                }
            }
        }
        let mut route = Route::default();
        for ((_, is_late), queue) in queues {
            if is_late {
                route.late.push(queue.clone());
            } else {
                route.queues.push(queue.clone());
            }
        }
        Ok(route)
    }

    /// The queues that a message published to `exchange` with the routing key `key` could reach; `None` means any key.
    /// Includes the queues behind an alternate exchange, which would get the message if the matching bindings were
    /// removed.
    pub fn reach(
        &self,
        exchange: &str,
        key: Option<&str>,
        by_policy: impl Fn(&Exchange) -> Option<String>,
    ) -> Vec<&Arc<Queue>> {
        if exchange.is_empty() {
            return match key {
                Some(key) => self.queue(key).into_iter().collect(),
                None => self.queues.values().collect(),
            };
        }

        let mut asked = BTreeSet::new();
        let mut waiting = vec![exchange.to_owned()];
        let mut queues = BTreeSet::new();
        while let Some(name) = waiting.pop() {
            let Some(exchange) = self.exchange(&name).filter(|_| asked.insert(name.clone())) else { continue };
            for destination in exchange.bindings.possible(key) {
                match destination {
                    Destination::Queue(name) => queues.extend([name.as_str()]),
                    Destination::Exchange(name) => waiting.push(name.clone()),
                }
            }
            waiting.extend(exchange.spec.alternate.clone().or_else(|| by_policy(exchange)));
        }
        queues.into_iter().filter_map(|name| self.queue(name)).collect()
    }
}
