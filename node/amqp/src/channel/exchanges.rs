//! Methods of class exchange.

use model::controller::security::Resource;
use model::controller::topology::ExchangeSpec;
use model::exchange::{Binding, Destination};
use node_base::message::key_text;
use node_cluster::access::Describe;
use wire::amqp::ShortStr;
use wire::amqp::Table;
use wire::amqp::method::exchange::{self, Method};

use super::queues::without_breaks;
use super::{Channel, arguments, refused, text};
use crate::failure::{Result, failure};
use crate::session::Session;

impl Channel {
    pub(super) async fn exchange(&mut self, method: Method) -> Result<()> {
        match method {
            Method::Declare(declare) => self.declare_exchange(&declare).await,
            Method::Delete(delete) => self.delete_exchange(&delete).await,
            Method::Bind(bind) => {
                let binding =
                    self.exchange_binding(&bind.source, &bind.destination, &bind.routing_key, &bind.arguments)?;
                self.session
                    .handles()
                    .queues
                    .topology()
                    .bind(&self.session.caller, &self.session.vhost, binding)
                    .await
                    .map_err(refused)?;
                self.answer(exchange::BindOk {}, bind.no_wait);
                Ok(())
            }
            Method::Unbind(unbind) => {
                let binding =
                    self.exchange_binding(&unbind.source, &unbind.destination, &unbind.routing_key, &unbind.arguments)?;
                self.session
                    .handles()
                    .queues
                    .topology()
                    .unbind(&self.session.caller, &self.session.vhost, binding)
                    .await
                    .map_err(refused)?;
                self.answer(exchange::UnbindOk {}, unbind.no_wait);
                Ok(())
            }
            other => Err(failure!(CommandInvalid, "a client must not send {}", other.name())),
        }
    }

    async fn declare_exchange(&mut self, declare: &exchange::Declare) -> Result<()> {
        let name = &self.exchange_name(&declare.exchange)?;
        let handles = self.session.handles();
        let vhost = &self.session.vhost;
        if declare.passive {
            self.session.authorize(Describe, Resource::exchange(vhost, name))?;
            reject_default_exchange(name)?;
            if handles.queues.topology().exchange(vhost, name).is_none() {
                return Err(failure!(NotFound, "no exchange '{name}' in vhost '{vhost}'"));
            }
        } else {
            let spec = ExchangeSpec::parse(text(&declare.kind)?, &arguments(&declare.arguments)?);
            let spec = spec.map_err(|error| refused(error.into()))?;
            let durable = declare.durable;
            let auto_delete = declare.auto_delete;
            let internal = declare.internal;
            let spec = ExchangeSpec { durable, auto_delete, internal, ..spec };
            handles
                .queues
                .topology()
                .declare_exchange(&self.session.caller, vhost, name, spec)
                .await
                .map_err(refused)?;
        }
        self.answer(exchange::DeclareOk {}, declare.no_wait);
        Ok(())
    }

    /// Succeeds if the name does not exist, as in RabbitMQ.
    async fn delete_exchange(&mut self, delete: &exchange::Delete) -> Result<()> {
        let name = &self.exchange_name(&delete.exchange)?;
        let Session { caller, vhost, .. } = &*self.session;
        let deleted =
            self.session.handles().queues.topology().delete_exchange(caller, vhost, name, delete.if_unused).await;
        let deleted = deleted.inspect(|()| self.session.note_deletion(Resource::exchange(vhost, name)));
        deleted.or_else(super::fine_if_gone).map_err(refused)?;
        self.answer(exchange::DeleteOk {}, delete.no_wait);
        Ok(())
    }

    fn exchange_binding(
        &self,
        source: &ShortStr,
        destination: &ShortStr,
        key: &ShortStr,
        given: &Table,
    ) -> Result<Binding> {
        let destination = self.exchange_name(destination)?;
        reject_default_exchange(&destination)?;
        Ok(Binding {
            source: self.exchange_name(source)?,
            destination: Destination::Exchange(destination),
            key: key_text(key).into_owned(),
            arguments: arguments(given)?,
        })
    }

    /// The name without line breaks, unless an exchange is stored with them.
    pub(super) fn exchange_name(&self, name: &ShortStr) -> Result<String> {
        let name = text(name)?;
        let exists = self.session.handles().queues.topology().exchange(&self.session.vhost, name).is_some();
        Ok(if exists { name.to_owned() } else { without_breaks(name).into_owned() })
    }
}

/// As in RabbitMQ, no method of class exchange may name the default exchange.
fn reject_default_exchange(name: &str) -> Result<()> {
    if name.is_empty() {
        return Err(failure!(AccessRefused, "operation not permitted on the default exchange"));
    }
    Ok(())
}
