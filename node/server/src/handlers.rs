//! Registers a handler for each request that `node_peer::rpc` declares. A service whose handlers need its private state
//! registers them itself.
use futures::FutureExt;
use model::GroupId;
use node_cluster::log::{Log, offset_gap, raw_scan_here};
use node_cluster::{ClientScope, Cluster};
use node_delivery::digest;
use node_groups::{Groups, add_transaction_handlers};
use node_peer::peer::handlers::Handlers;
use node_peer::peer::rejection::RemoteError;
use node_peer::rpc::cursors::ActiveConsumer;
use node_peer::rpc::requests::*;
use node_services::handles::NodeHandles;
use node_services::monitor::migrations_here;

pub(crate) fn of_node(node: &NodeHandles) -> Handlers {
    let mut handlers = Handlers::default();
    add_node_handlers(node, &mut handlers);
    add_cluster_handlers(&node.cluster, &mut handlers);
    add_log_handlers(&node.log, &mut handlers);
    add_group_handlers(&node.groups, &mut handlers);
    add_transaction_handlers(&node.groups, &mut handlers);
    add_queue_handlers(&node.queues, &mut handlers);
    node.queues.add_handlers(&mut handlers);
    node.queues.delivery().add_handlers(&mut handlers);
    node.backups.add_handlers(&mut handlers);
    node.archiver.add_handlers(&mut handlers);
    node.recovery.add_handlers(&mut handlers);
    handlers
}

fn add_node_handlers(node: &NodeHandles, handlers: &mut Handlers) {
    handlers.on(node, |node, Security {}| async move { Ok(node.access.report_here()) });
    handlers.on(node, |node, NearLimits {}| async move { Ok(node.monitor.near_limits_here()) });
    handlers.on(node, |node, MemoryShortages {}| async move { Ok(node.monitor.memory_shortages_here()) });
    handlers.on(node, |node, History { subject, span }| async move { Ok(node.monitor.series_here(&subject, span)) });
    handlers.on(node, |node, ActiveConsumers { log }| async move { Ok(active_consumers(&node, log)) });
    handlers.on(node, |node, DeleteGroup { group }| async move {
        node.groups.delete_here(&group).await?;
        node.shares.follow_deletion(&group).await;
        Ok(())
    });

    let subjects = node.subjects.clone();
    handlers.add::<ForwardSubjects>(move |from, batch| {
        let subjects = subjects.clone();
        async move { Ok(subjects.receive(from, batch).await) }.boxed()
    });
}

fn active_consumers(node: &NodeHandles, of: Option<GroupId>) -> Vec<ActiveConsumer> {
    let mut active = node.queues.delivery().reports().active_consumers_here(of);
    for one in node.groups.lags().active_members_here(of) {
        active.push(ActiveConsumer { log: one.log, id: digest(&[one.group.as_bytes(), one.member.as_bytes()]) });
    }
    active
}

fn add_cluster_handlers(cluster: &Cluster, handlers: &mut Handlers) {
    let leaders = cluster.leaders();
    handlers.on(leaders, |leaders, HandOver { group, to }| async move { leaders.hand_over_here(group, to).await });
    handlers.on(leaders, |leaders, Quorum { group }| async move { leaders.quorum_here(group) });

    handlers.on(cluster, |cluster, LastIndex { group }| async move { cluster.digests().last_index_here(group).await });
    handlers.on(cluster, |cluster, Digests {}| async move { Ok(cluster.digests().digests_here().await) });
    handlers.on(cluster, |cluster, AwaitImage { version }| async move {
        cluster.metadata().await_image_here(version).await
    });
    handlers.on(cluster, |cluster, Sizes {}| async move { Ok(cluster.sizes_here()) });
    handlers.on(cluster, |cluster, TenantSizes {}| async move { Ok(cluster.tenant_sizes_here()) });
    handlers.on(cluster, |cluster, Traffic {}| async move { Ok(cluster.planner().traffic().of_led_partitions()) });
    handlers.on(cluster, |cluster, State {}| async move { Ok(cluster.health().state_here()) });
    handlers.on(cluster, |cluster, Duplicates {}| async move { Ok(cluster.peers.directory().duplicates()) });
    handlers.on(cluster, |cluster, Migrations {}| async move { Ok(migrations_here(&cluster)) });
    handlers.on(cluster, |cluster, DiskContents {}| async move {
        cluster.log_reader.disk_usage().map(node_cluster::DiskContents::from).map_err(RemoteError::failed)
    });

    handlers.on(cluster, |cluster, Connections {}| async move { Ok(cluster.connections().connections_here()) });
    handlers.on(cluster, |cluster, Clients {}| async move { Ok(cluster.connections().clients_here()) });
    handlers.on(cluster, |cluster, Publishers {}| async move { Ok(cluster.connections().blocked_here()) });
    handlers.on(cluster, |cluster, CloseConnection { name, why }| async move {
        Ok(cluster.connections().close_connection_here(ClientScope::Amqp, &name, &why))
    });
    handlers.on(cluster, |cluster, CloseClient { name, why }| async move {
        Ok(cluster.connections().close_connection_here(ClientScope::All, &name, &why))
    });
}

fn add_log_handlers(log: &Log, handlers: &mut Handlers) {
    handlers.on(log, |log, Logs { logs, position }| async move { Ok(log.states_here(logs, position).await) });
    handlers.on(log, |log, LogGaps { logs }| async move { Ok(offset_gap::of_local_logs(&log, logs)) });
    handlers.on(log, |log, LabelledScan { scan }| async move { log.scan_here(scan).await });
    handlers.on(log, |log, RawScan { scan }| async move { raw_scan_here(&log, scan).await });
    handlers.on(log, |log, Trim { queue, before }| async move { log.trim_here(queue, before).await });
    handlers.on(log, |log, Value { log: group, offset, from, count }| async move {
        log.value_here(group, offset, from, count).await
    });
    handlers.on(log, |log, Append { log: group, batch }| async move {
        log.append_here(group, batch).await.map_err(RemoteError::failed)
    });
}

fn add_group_handlers(groups: &Groups, handlers: &mut Handlers) {
    handlers.on(groups, |groups, Places { offsets }| async move { Ok(groups.lags().places(&offsets).await) });
    handlers.on(groups, |groups, ConsumerGroups {}| async move { Ok(groups.lags().groups_here().await.groups) });
    handlers.on(groups, |groups, ConsumerGroup { group }| async move {
        let found = groups.group_coordinated_here(&group).await.map_err(RemoteError::failed)?;
        Ok(found.into_iter().next())
    });
    handlers.on(groups, |groups, CommittedTopics { shard }| async move {
        groups.committed_topics_here(shard).await.map_err(RemoteError::failed)
    });
    handlers.on(groups, |groups, Rebalance { group, dry_run }| async move {
        groups.rebalance_here(&group, dry_run).await.map_err(RemoteError::failed)
    });
    handlers.on(groups, |groups, ShareGroup { group, change }| async move {
        groups.share_group_here(group, change).await.map_err(RemoteError::failed)
    });
    handlers
        .on(groups, |groups, ResetGroup { group, offsets }| async move { groups.reset_here(&group, offsets).await });
}

fn add_queue_handlers(queues: &node_queues::Queues, handlers: &mut Handlers) {
    handlers.on(queues, |queues, HistoryBytes { queue }| async move { queues.history().bytes_here(queue) });
    handlers.on(queues, |queues, Strings { log }| async move { queues.streams().strings_state_here(log) });
    handlers.on(queues, |queues, DeadLetterRoutes {}| async move { Ok(queues.inspection().dead_letter_routes_here()) });

    let reports = queues.delivery().reports();
    handlers.on(reports, |reports, Queues { only }| async move { Ok(reports.stats_here(only)) });
    handlers.on(reports, |reports, Channels { queue }| async move { Ok(reports.channels_here(queue)) });
    handlers.on(reports, |reports, HotKey { queue }| async move { reports.hot_key_here(queue).await });
    handlers.on(reports, |reports, NamedCursors { of }| async move { Ok(reports.logs_led_here(&of).await) });
    handlers.on(reports, |reports, ReachedBounds {}| async move { Ok(reports.reached_bounds_with_keys_here().await) });
    handlers.on(reports, |reports, Cursor { queue, from, count }| async move {
        reports.cursor_here(queue, from, count).await
    });
    handlers.on(reports, |reports, CursorMessages { log, name, from, count }| async move {
        reports.messages_here(log, &name, from, count).await
    });
}
