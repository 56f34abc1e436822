//! Binds a restored queue or RabbitMQ stream to the exchanges that routed to it in the backup.

use model::controller::topology::Queue;
use model::exchange::{Binding, Destination};
use node_queues::BindingReport;
use node_tools::{api, output};

use super::Saved;

pub struct Bindings(Vec<BindingReport>);

impl Bindings {
    /// A copy under another `name` gets no bindings, because it must not receive the messages of the original.
    pub fn of(saved: &Saved, old: &Queue, name: &str) -> Self {
        let mut bindings = Vec::new();
        if let Some(vhost) = saved.image.topology.vhost(&old.vhost).filter(|_| name == old.name) {
            let bound = vhost.bindings_to(&Destination::Queue(old.name.clone()));
            bindings.extend(bound.map(|binding| BindingReport::of(&old.vhost, Binding::clone(binding))));
        }
        Self(bindings)
    }

    /// The queue or stream is whole by now, so a binding that the cluster rejects is only a warning.
    pub async fn create(&self, admin: &str) {
        for binding in &self.0 {
            if let Err(error) = api::bind(admin, binding).await {
                let BindingReport { source, key, .. } = binding;
                output::warn(format!("cannot restore the binding to exchange {source} with key '{key}': {error:#}"));
            }
        }
    }
}
