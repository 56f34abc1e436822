//! Dispatches requests to the rooms: those of other nodes, and the questions that this node asks itself.
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use model::named::Report;
use model::{GroupId, NodeId};
use node_base::peer::clock::ClockReport;
use node_base::peer::hello::{Hello, Testimony};
use node_base::peer::listener::Services;
use node_base::peer::messages::{BootstrapRequest, BootstrapResponse, Heartbeat, Outlook};
use node_base::peer::refusal::RemoteError;
use node_base::router::{PeerState, Router};
use node_base::rpc::cursors::ActiveConsumer;
use node_base::rpc::questions::{Answered, Question};
use node_base::rpc::subjects;
use node_base::rpc::tools::{Request, Response};
use node_cluster::ClientScope;
use node_cluster::bootstrap::Bootstrap;
use node_delivery::digest;
use node_services::handles::NodeHandles;

/// The services of one node.
pub struct NodeServices {
    /// The boot id, which changes with every start of the node's process.
    pub boot: u64,
    pub groups: raft::RaftGroups,
    /// Where heartbeats are noted.
    pub router: Arc<Router>,
    /// Carries out forwarded commands.
    pub handles: NodeHandles,
    /// Founding and joining.
    pub bootstrap: Arc<Bootstrap>,
}

impl Services for NodeServices {
    fn raft(
        &self,
        from: NodeId,
        group: GroupId,
        request: raft::Frame,
    ) -> BoxFuture<'static, Result<raft::Frame, RemoteError>> {
        self.groups.handle(from, group, request).map(|done| done.map_err(RemoteError::failed)).boxed()
    }

    fn is_disk_backlogged(&self) -> bool {
        self.groups.is_disk_backlogged()
    }

    fn control(&self, _from: NodeId, command: Bytes) -> BoxFuture<'static, Result<Bytes, RemoteError>> {
        let handles = self.handles.clone();
        async move { handles.cluster.metadata().serve_control(command).await }.boxed()
    }

    fn ask(&self, _from: NodeId, question: Question) -> BoxFuture<'static, Result<Answered, RemoteError>> {
        let handles = self.handles.clone();
        async move { answer(&handles, question).await }.boxed()
    }

    fn queue(
        &self,
        from: NodeId,
        group: GroupId,
        head: Bytes,
        body: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(Bytes, Vec<Bytes>), RemoteError>> {
        self.handles.queues.serve_queue(from, group, head, body)
    }

    fn subjects(&self, from: NodeId, batch: subjects::Batch, part: &[u8]) -> subjects::Taken {
        self.handles.subjects.receive(from, batch, part)
    }

    fn heartbeat(&self, from: NodeId, heartbeat: Heartbeat, outlook: Option<Outlook>) {
        let Heartbeat { boot, hears, image_version, synced: _, disk_ok, stopping, leads, wall_ms } = heartbeat;
        let leads = leads.map(|leads| leads.into_iter().collect());
        if let Some(smoothed_ms) = wall_ms {
            let ahead_ms = outlook.as_ref().map_or(0, |outlook| outlook.machine_ahead_seconds.saturating_mul(1_000));
            let machine_ms = smoothed_ms.saturating_add(ahead_ms);
            self.handles.clock().heard(from, ClockReport { smoothed_ms, machine_ms });
        }
        self.handles.peers.note_heartbeat();

        let slack = std::time::Duration::from_millis(outlook.as_ref().map_or(0, |outlook| outlook.slack_ms.into()));
        if let Some(report) = outlook.as_ref().and_then(|outlook| outlook.progress.clone()) {
            self.router.verdicts().record(from, report);
        }
        let disk = outlook.as_ref().and_then(|outlook| outlook.disk);
        self.router.hears_of(from, outlook.map(|outlook| outlook.hears));
        let hears_us = hears == Some(self.boot);
        let reported = PeerState { boot, hears_us, disk_ok, disk, stopping, image_version, slack };
        if self.router.heard(from, reported, leads) {
            tracing::info!(node = from.0, "a node has restarted");
        }
    }

    fn probe(&self) -> Bytes {
        self.router.verdicts().report(self.router.node()).unwrap_or_default().encode()
    }

    fn inquire(&self, address: String) -> BoxFuture<'static, io::Result<Testimony>> {
        let connector = self.handles.peers.connector().clone();
        async move { connector.inquire(&address).await }.boxed()
    }

    fn bootstrap(
        &self,
        from: Hello,
        request: BootstrapRequest,
    ) -> BoxFuture<'static, Result<BootstrapResponse, RemoteError>> {
        let bootstrap = self.bootstrap.clone();
        async move { bootstrap.answer(from, request).await.map_err(RemoteError::failed) }.boxed()
    }
}

fn active_consumers(handles: &NodeHandles, of: Option<GroupId>) -> Vec<ActiveConsumer> {
    let mut active = handles.queues.delivery().reports().active_consumers_here(of);
    for one in handles.groups.active_members_here(of) {
        active.push(ActiveConsumer { log: one.log, id: digest(&[one.group.as_bytes(), one.member.as_bytes()]) });
    }
    active
}

async fn answer(handles: &NodeHandles, question: Question) -> Result<Answered, RemoteError> {
    let NodeHandles { cluster, groups, queues, .. } = handles;
    let reports = queues.delivery().reports();
    Ok(match question {
        Question::HandOver { group, to } => {
            cluster.leaders().hand_over_here(group, to).await?;
            Answered::HandedOver
        }
        Question::Quorum(group) => Answered::Quorum(cluster.leaders().quorum_here(group)?),
        Question::Sizes => Answered::Sizes(cluster.sizes_here()),
        Question::TenantSizes => Answered::Sizes(cluster.tenant_sizes_here()),
        Question::Image(version) => {
            cluster.metadata().await_image_here(version).await?;
            Answered::Image
        }
        Question::State => Answered::State(cluster.health().state_here()),
        Question::NearLimits => Answered::NearLimits(Report(handles.monitor.near_limits_here())),
        Question::Duplicates => Answered::Duplicates(Report(handles.peers.directory().duplicates())),
        Question::Migrations => Answered::Migrations(Report(node_services::monitor::migrations_here(cluster))),
        Question::Digests => Answered::Digests(Report(cluster.digests().digests_here().await)),
        Question::LastIndex(group) => Answered::LastIndex(cluster.digests().last_index_here(group).await?),
        Question::DiskContents => {
            Answered::DiskContents(Report(handles.log_reader.disk_usage().map_err(RemoteError::failed)?.into()))
        }
        Question::Connections => Answered::Connections(cluster.connections().connections_here()),
        Question::Publishers => Answered::Publishers(cluster.connections().publishers_here()),
        Question::Security => Answered::Security(Report(handles.access.report_here())),
        Question::CloseConnection { name, why } => {
            Answered::Closed(cluster.connections().close_connection_here(ClientScope::Amqp, &name, &why))
        }
        Question::Clients => Answered::Clients(Report(cluster.connections().clients_here())),
        Question::CloseClient { name, why } => {
            Answered::Closed(cluster.connections().close_connection_here(ClientScope::All, &name, &why))
        }

        Question::Backup(id, step) => handles.backups.serve_peer(id, step.0).await?,
        Question::Recovery(question) => handles.recovery.serve_peer(question.0).await?,

        Question::Places(offsets) => Answered::Places(groups.places(&offsets).await),
        Question::ConsumerGroups => Answered::ConsumerGroups(groups.groups_coordinated_here().await.groups),
        Question::ConsumerGroup(id) => {
            Answered::ConsumerGroups(groups.group_coordinated_here(&id).await.map_err(RemoteError::failed)?)
        }
        Question::CommittedTopics(shard) => {
            Answered::CommittedTopics(groups.committed_topics_here(shard).await.map_err(RemoteError::failed)?)
        }
        Question::Rebalance { group, dry_run } => {
            Answered::Rebalance(groups.rebalance_here(&group, dry_run).await.map_err(RemoteError::failed)?)
        }
        Question::ShareGroup(group, change) => {
            Answered::ShareGroup(Report(groups.share_group_here(group, change.0).await.map_err(RemoteError::failed)?))
        }
        Question::Transactions(question) => {
            Answered::Transactions(Report(groups.answer_transactions(question.0).await.map_err(RemoteError::failed)?))
        }

        Question::Queues(only) => Answered::Queues(reports.stats_here(only)),
        Question::Channels(queue) => Answered::Channels(reports.channels_here(queue)),
        Question::ActiveConsumers(log) => Answered::ActiveConsumers(active_consumers(handles, log)),
        Question::HistoryBytes(queue) => Answered::HistoryBytes(queues.history().history_bytes_here(queue)?),
        Question::HotKey(queue) => Answered::HotKey(Report(reports.hot_key_here(queue).await?)),
        Question::ReachedBounds => Answered::ReachedBounds(Report(reports.reached_bounds_with_keys_here().await)),
        Question::Strings(log) => Answered::Strings(Report(queues.streams().strings_state_here(log)?)),
        Question::Trim(queue, before) => Answered::Trimmed(handles.log.trim_here(queue, before).await?),

        Question::NamedCursors(of) => Answered::NamedCursors(Report(reports.logs_led_here(&of.0).await)),
        Question::CursorMessages { log, name, from, count } => {
            Answered::CursorMessages(Report(reports.messages_here(log, &name, from, count).await?))
        }

        Question::Archiver(question) => Answered::Archiver(Report(handles.archiver.serve_peer(question.0).await?)),

        Question::Tools(request) => Answered::Tools(answer_tools(handles, request).await?),
    })
}

async fn answer_tools(handles: &NodeHandles, request: Request) -> Result<Response, RemoteError> {
    let NodeHandles { log, groups, queues, monitor, .. } = handles;
    Ok(match request {
        Request::Logs(logs, position) => Response::Logs(log.states_here(logs, position).await),
        Request::Scan(scan) => Response::Scanned(log.scan_here(scan).await?.map(|record| record.view)),
        Request::LabelledScan(scan) => Response::LabelledScan(Report(log.scan_here(scan).await?)),
        Request::RawScan(scan) => Response::RawScan(node_cluster::log::raw_scan_here(log, scan).await?),
        Request::Value { log: group, offset, from, count } => {
            Response::Value(log.value_here(group, offset, from, count).await?)
        }
        Request::Append(group, batch) => {
            Response::Appended(log.append_here(group, batch).await.map_err(RemoteError::failed)?)
        }

        Request::ResetGroup(group, offsets) => {
            groups.reset_here(&group, offsets).await?;
            Response::Done
        }
        Request::DeleteGroup(group) => {
            groups.delete_here(&group).await?;
            handles.shares.follow_deletion(&group).await;
            Response::Done
        }

        Request::Cursor { queue, from, count } => {
            Response::Cursor(queues.delivery().reports().cursor_here(queue, from, count).await?)
        }
        Request::DeadLetterRoutes => Response::DeadLetterRoutes(queues.inspection().dead_letter_routes_here()),

        Request::History(subject, span) => Response::History(monitor.series_here(&subject, span)),
    })
}
