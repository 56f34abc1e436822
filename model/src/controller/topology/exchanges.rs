//! Declares and deletes exchanges and bindings. Invariants: a binding is deleted with its source or its destination; an
//! auto-delete exchange is deleted with its last binding.

use std::sync::Arc;

use super::error::quoted;
use super::name::{check_name, check_reserved};
use super::{EntityKind, ExchangeSpec, RESERVED, TopologyError, Vhost, size_of};
use crate::check;
use crate::controller::Image;
use crate::exchange::{ArgValue, Args, Binding, Destination, ExchangeKind, HashOn, headers_are_legal, weight_of};
use crate::limits;

const DELAYED: &str = "x-delayed-message";
const DELAYED_TYPE: &str = "x-delayed-type";

fn refused(why: String) -> TopologyError {
    TopologyError::Precondition(why)
}

impl ExchangeSpec {
    /// Parses the type and the arguments of `exchange.declare`. An exchange of the type `x-delayed-message` names its
    /// routing type in `x-delayed-type`.
    ///
    /// # Errors
    /// The type is unknown or unsupported, or an argument is invalid.
    pub fn parse(kind: &str, args: &Args) -> Result<Self, TopologyError> {
        let text = |name: &str| match args.get(name) {
            None => Ok(None),
            Some(value) => {
                let why = || refused(format!("invalid arg '{name}': must be a string"));
                value.as_text().map(|text| Some(text.to_owned())).ok_or_else(why)
            }
        };
        let (delayed, kind) = match kind {
            DELAYED => (true, text(DELAYED_TYPE)?.unwrap_or_default()),
            kind => (false, kind.to_owned()),
        };
        if kind == "x-local-random" {
            let why = "queues are replicated, so no queue is local to the publisher's node";
            return Err(refused(format!(
                "exchange type '{kind}' is not supported: {why}. Let the consumers share one queue"
            )));
        }
        let unknown = || refused(format!("unknown exchange type '{kind}'"));
        let kind = ExchangeKind::named(&kind).ok_or_else(unknown)?;
        let hash_on = match (text("hash-header")?, text("hash-property")?) {
            (None, None) => HashOn::Key,
            (Some(header), None) => HashOn::Header(header),
            (None, Some(property)) if ["message_id", "correlation_id", "timestamp"].contains(&property.as_str()) => {
                HashOn::Property(property)
            }
            (None, Some(property)) => {
                return Err(refused(format!(
                    "hash-property must be message_id, correlation_id or timestamp, not '{property}'"
                )));
            }
            (Some(_), Some(_)) => {
                return Err(refused("hash-header and hash-property are mutually exclusive".to_owned()));
            }
        };
        let alternate = text("alternate-exchange")?;
        Ok(ExchangeSpec { kind, delayed, hash_on, alternate, declared: Some(args.clone()), ..ExchangeSpec::default() })
    }

    /// The exchange type as clients declare it, such as `topic` or `x-delayed-message`.
    pub fn type_name(&self) -> &'static str {
        if self.delayed { DELAYED } else { self.kind.name() }
    }

    /// Converts the exchange's settings back to arguments of `exchange.declare`, such as `alternate-exchange`.
    pub fn named(&self) -> Args {
        let hash = match &self.hash_on {
            HashOn::Key => None,
            HashOn::Header(name) => Some(("hash-header", name.as_str())),
            HashOn::Property(name) => Some(("hash-property", name.as_str())),
        };
        let delayed = self.delayed.then_some((DELAYED_TYPE, self.kind.name()));
        let alternate = self.alternate.as_deref().map(|name| ("alternate-exchange", name));
        let given = [hash, delayed, alternate].into_iter().flatten();
        given.map(|(name, value)| (name.to_owned(), ArgValue::text(value))).collect()
    }

    fn check_same(&self, wanted: &ExchangeSpec, name: &str, vhost: &str) -> Result<(), TopologyError> {
        let differ = |arg: &str, has: String, wants: String| {
            Err(TopologyError::not_equal(EntityKind::Exchange, name, vhost, arg, has, wants))
        };
        if self.type_name() != wanted.type_name() {
            return differ("type", quoted(Some(self.type_name())), quoted(Some(wanted.type_name())));
        }
        let flags = |spec: &ExchangeSpec| {
            [("durable", spec.durable), ("auto_delete", spec.auto_delete), ("internal", spec.internal)]
        };
        for ((arg, has), (_, wants)) in flags(self).into_iter().zip(flags(wanted)) {
            if has != wants {
                return differ(arg, format!("'{has}'"), format!("'{wants}'"));
            }
        }
        let has = self.named();
        let wants = wanted.named();
        match has.keys().chain(wants.keys()).find(|arg| has.get(*arg) != wants.get(*arg)) {
            Some(arg) => differ(arg, quoted(has.get(arg)), quoted(wants.get(arg))),
            None => Ok(()),
        }
    }
}

impl Vhost {
    fn has_binding(&self, binding: &Binding) -> bool {
        self.exchange(&binding.source).is_some_and(|source| source.bindings.has(binding))
    }

    /// Adds a binding. Returns false if the binding already exists or its source exchange does not.
    pub(super) fn bind(&mut self, binding: &Binding) -> bool {
        if self.has_binding(binding) {
            return false;
        }
        let Some(source) = self.exchanges.get_mut(binding.source.as_str()) else { return false };
        let binding = Arc::new(binding.clone());
        Arc::make_mut(source).bindings.insert(&binding);
        self.bindings.insert(binding.destination.clone(), binding)
    }

    /// Removes a binding, and returns whether it existed. An auto-delete exchange that loses its last binding is
    /// removed too.
    pub(super) fn unbind(&mut self, binding: &Binding) -> bool {
        if !self.has_binding(binding) {
            return false;
        }
        if let Some(source) = self.remove_binding(binding) {
            self.remove(source);
        }
        true
    }

    /// Removes an existing binding. If that leaves an auto-delete exchange without bindings, returns the exchange for
    /// the caller to delete.
    fn remove_binding(&mut self, binding: &Binding) -> Option<Destination> {
        let source = Arc::make_mut(self.exchanges.get_mut(binding.source.as_str())?);
        let in_both = source.bindings.remove(binding) && self.bindings.remove(&binding.destination, binding);
        check!(in_both, TopologyWhole, "{binding:?} is missing at one of its ends");
        (source.spec.auto_delete && source.bindings.is_empty()).then(|| Destination::Exchange(source.name.clone()))
    }

    /// Removes a queue or an exchange with its bindings. The removal cascades to every auto-delete exchange that loses
    /// its last binding.
    pub(super) fn remove(&mut self, first: Destination) {
        let mut ending = vec![first];
        while let Some(gone) = ending.pop() {
            match &gone {
                Destination::Queue(name) => self.remove_queue(name),
                Destination::Exchange(name) => self.remove_exchange(name),
            }
            let bindings: Vec<_> = self.bindings_to(&gone).cloned().collect();
            for binding in bindings {
                ending.extend(self.remove_binding(&binding));
            }
        }
    }

    /// Removes an exchange and its outgoing bindings. The caller removes the bindings that lead to the exchange.
    fn remove_exchange(&mut self, name: &str) {
        let Some(exchange) = self.exchanges.remove(name) else { return };
        for binding in exchange.bindings.bindings() {
            self.bindings.remove(&binding.destination, binding);
        }
    }
}

pub(super) fn declare_exchange(
    image: &mut Image,
    vhost: &str,
    name: &str,
    spec: ExchangeSpec,
) -> Result<bool, TopologyError> {
    let known = Arc::make_mut(&mut image.topology).vhost_mut(vhost)?;
    if name.is_empty() {
        return Err(default_exchange());
    }
    if let Some(exchange) = known.exchange(name) {
        return exchange.spec.check_same(&spec, name, vhost).map(|()| false);
    }
    check_reserved(EntityKind::Exchange, name, vhost)?;
    check_name(name)?;
    spec.alternate.as_deref().map_or(Ok(()), check_name)?;
    if size_of(&spec.as_declared()) > limits::ARGUMENT_BYTES_MAX {
        return Err(TopologyError::Limit(format!("the arguments exceed {} bytes", limits::ARGUMENT_BYTES_MAX)));
    }
    if known.exchanges.len() >= limits::EXCHANGES_MAX {
        return Err(TopologyError::Limit(format!(
            "the vhost has reached its limit of {} exchanges",
            limits::EXCHANGES_MAX
        )));
    }
    known.put_exchange(name, spec);
    Ok(true)
}

pub(super) fn delete_exchange(
    image: &mut Image,
    vhost: &str,
    name: &str,
    if_unused: bool,
) -> Result<bool, TopologyError> {
    let known = Arc::make_mut(&mut image.topology).vhost_mut(vhost)?;
    if name.is_empty() {
        return Err(default_exchange());
    }
    let Some(exchange) = known.exchange(name) else {
        return Err(TopologyError::none(EntityKind::Exchange, name, vhost));
    };
    if name.starts_with(RESERVED) {
        let why = format!("operation not permitted on the exchange '{name}': it is predeclared");
        return Err(TopologyError::AccessRefused(why));
    }
    if if_unused && !exchange.bindings.is_empty() {
        let kind = EntityKind::Exchange;
        let name = name.to_owned();
        let vhost = vhost.to_owned();
        return Err(TopologyError::InUse { kind, name, vhost });
    }
    known.remove(Destination::Exchange(name.to_owned()));
    Ok(true)
}

pub(super) fn bind(image: &mut Image, vhost: &str, binding: &Binding) -> Result<bool, TopologyError> {
    if !image.topology.vhost(vhost).is_some_and(|known| known.has_binding(binding)) {
        image.streams().check_not_subject(vhost, binding)?;
    }
    let known = Arc::make_mut(&mut image.topology).vhost_mut(vhost)?;
    if binding.source.is_empty() || *binding.destination.name() == *"" {
        return Err(default_exchange());
    }
    let none = |kind, name: &str| Err(TopologyError::none(kind, name, vhost));
    let Some(source) = known.exchange(&binding.source) else {
        return none(EntityKind::Exchange, &binding.source);
    };
    match &binding.destination {
        Destination::Queue(name) if known.queue(name).is_none() => return none(EntityKind::Queue, name),
        Destination::Exchange(name) if known.exchange(name).is_none() => return none(EntityKind::Exchange, name),
        _ => {}
    }
    check_binding(source.spec.kind, binding)?;
    if known.bindings.len() >= limits::BINDINGS_MAX && !source.bindings.has(binding) {
        return Err(TopologyError::Limit(format!(
            "the vhost has reached its limit of {} bindings",
            limits::BINDINGS_MAX
        )));
    }
    Ok(known.bind(binding))
}

/// Removes a binding. Succeeds if it does not exist, as in RabbitMQ.
pub(super) fn unbind(image: &mut Image, vhost: &str, binding: &Binding) -> Result<bool, TopologyError> {
    image.streams().check_not_subject(vhost, binding)?;
    let known = Arc::make_mut(&mut image.topology).vhost_mut(vhost)?;
    if binding.source.is_empty() {
        return Err(default_exchange());
    }
    Ok(known.unbind(binding))
}

fn default_exchange() -> TopologyError {
    TopologyError::AccessRefused("operation not permitted on the default exchange".to_owned())
}

fn check_binding(kind: ExchangeKind, binding: &Binding) -> Result<(), TopologyError> {
    check_name(&binding.key)?;
    if size_of(&binding.arguments) > limits::ARGUMENT_BYTES_MAX {
        return Err(TopologyError::Limit(format!("the arguments exceed {} bytes", limits::ARGUMENT_BYTES_MAX)));
    }
    match kind {
        ExchangeKind::ConsistentHash if weight_of(&binding.key).is_none() => Err(refused(format!(
            "Binding to a consistent hash exchange needs a weight from 1 as its key, not '{}'",
            binding.key
        ))),
        ExchangeKind::Headers if !headers_are_legal(&binding.arguments) => {
            let named = binding.arguments.get("x-match").map(ToString::to_string).unwrap_or_default();
            let known = "expected 'all', 'any', 'all-with-x' or 'any-with-x'";
            Err(refused(format!("Invalid x-match field value '{named}'; {known}")))
        }
        _ => Ok(()),
    }
}
