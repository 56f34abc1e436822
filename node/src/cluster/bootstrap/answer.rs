//! The called side of founding and joining: answers probes, takes part in a founding once, takes joiners in.
use model::controller::{self, Code, Command, Outcome, Placing, Registration, Terms};

use super::{Bootstrap, Roster};
use crate::cluster::Cluster;
use crate::peer::hello::Hello;
use crate::peer::messages::{BootstrapRequest, BootstrapResponse, Founding, Joined, Joining, Seen};

const REGISTRATION_BYTES_MAX: usize = 64 << 10;

impl Bootstrap {
    /// Answers a bootstrap request.
    ///
    /// # Errors
    /// This node cannot serve the request, or not yet.
    pub async fn answer(&self, from: Hello, request: BootstrapRequest) -> Result<BootstrapResponse, String> {
        match request {
            BootstrapRequest::Probe => Ok(BootstrapResponse::Seen(self.seen())),
            BootstrapRequest::Found(founding) => self.take_part(&founding).map(|()| BootstrapResponse::Founded),
            BootstrapRequest::Join(joining) if joining.me.node == from.node && joining.me.store == from.store => {
                self.register_joiner(joining).await
            }
            BootstrapRequest::Join(_) => Err("a node can join for itself only".to_owned()),
        }
    }

    fn seen(&self) -> Seen {
        let me = self.me();
        let cluster = self.directory().cluster();
        let state = self.state.lock();
        let mut sees: Vec<_> = state.sees.keys().copied().chain([me.node]).collect();
        sees.sort_unstable();
        let founded = state.roster.as_ref().filter(|roster| !roster.founders.is_empty());
        let founding = founded.map(|roster| {
            let (cluster, founders) = (roster.cluster.clone(), roster.founders.clone());
            Founding { cluster, founders, storage: self.directory().storage() }
        });
        let storage = self.directory().formats().storage;
        Seen { me, cluster, expect: self.config.bootstrap_expect, sees, founding, storage }
    }

    /// Accepts a founding that another node decided. Returns once the roster is on disk.
    pub(super) fn take_part(&self, founding: &Founding) -> Result<(), String> {
        let me = self.me();
        if self.config.cluster_id.as_ref().is_some_and(|configured| *configured != founding.cluster) {
            return Err(format!("node {} is configured for another cluster", me.node));
        }
        let named = founding.founders.iter().any(|founder| founder.node == me.node && founder.store == me.store);
        if !named || founding.founders.len() != self.config.bootstrap_expect as usize {
            return Err(format!("node {} is not one of these founders", me.node));
        }
        // The lowest founder repeats the founding after each of its starts.
        if self.directory().cluster().is_none() {
            tracing::info!(cluster = founding.cluster, founders = founding.founders.len(), "taking part in a founding");
        }
        self.begin(founding)
    }

    /// Raises the folder's storage level before it stores the roster, since the first entry may need that level.
    pub(super) fn begin(&self, founding: &Founding) -> Result<(), String> {
        self.raise_storage(founding.storage).map_err(|error| error.to_string())?;
        self.decide(Roster::founded(&self.me(), founding))
    }

    /// Registers a joining node with the controller. A refusal of the controller becomes [`BootstrapResponse::Never`].
    async fn register_joiner(&self, joining: Joining) -> Result<BootstrapResponse, String> {
        let not_yet = || "this node belongs to no cluster yet".to_owned();
        let cluster_id = self.directory().cluster().ok_or_else(not_yet)?;
        let cluster = self.cluster.get().ok_or_else(not_yet)?;
        let registration: Registration =
            storage::codec::decode(&joining.registration, REGISTRATION_BYTES_MAX).map_err(|error| error.to_string())?;
        if registration.id != joining.me.node || registration.store != joining.me.store {
            return Err("a node can register itself only".to_owned());
        }
        let node = registration.id;
        let what = Placing::ReplaceStore(registration.clone());
        let mut refusal = register(cluster, Command::RegisterNode(registration)).await?;
        // Only an empty folder asks to join, so the node has lost its previous data.
        if refusal.as_ref().is_some_and(|refusal| refusal.code == Code::DuplicateRegistration) {
            if !cluster.has_gone(node) {
                return Ok(BootstrapResponse::Never(format!(
                    "node {node} was heard of a moment ago, from another data folder"
                )));
            }
            refusal = register(cluster, Command::Place { terms: Terms::default(), what }).await?;
        }
        if let Some(refusal) = refusal {
            return Ok(BootstrapResponse::Never(refusal.to_string()));
        }
        let registered = cluster.image().nodes.get(&node).map(|node| node.controller());
        let replica = registered.ok_or("the registration is not here yet")?;
        tracing::info!(node = node.0, %replica, "a node joins");
        self.directory().learn([joining.me]);
        let members = self.directory().members();
        Ok(BootstrapResponse::Joined(Joined { cluster: cluster_id, replica, members }))
    }
}

/// Runs `command` and returns the controller's refusal, if any.
async fn register(cluster: &Cluster, command: Command) -> Result<Option<controller::Error>, String> {
    match cluster.control(command).await.map_err(|error| error.to_string())?.outcome {
        Outcome::Node(registered) => Ok(registered.err()),
        other => Err(format!("unexpected outcome {other:?}")),
    }
}
