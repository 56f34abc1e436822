# Prometheus alerting rules for Flotilla. Add this file to `rule_files`. The scrape job can have any name.
# Each alert has the label cluster_id, and a summary that says what is wrong and what to do.
# The `runbook` annotation names a section of the manual, which the package installs in /usr/share/doc/flotilla.
# Keep all rules in one group, because the alerts depend on the three recording rules.
# tests/e2e/deploy/alerts.yml tests each alert with one case that fires and one that does not.
groups:
  - name: flotilla
    rules:
      # The value is 1 for each target that is a Flotilla node, with the labels cluster_id and node_id.
      # A node that stops responding keeps both labels. A node has neither label if it was down when Prometheus
      # started.
      - record: flotilla:node
        expr: |
          topk by (job, instance) (1, group by (job, instance, cluster_id, node_id) (flotilla_node_info))
          or on (job, instance) (flotilla:node and on (job, instance) up == 0)
          or on (job, instance) group by (job, instance) (
            up{job="flotilla"} or (up and on (job, instance) last_over_time(flotilla_image_version[1h]))
          )
      # The health findings of `flotilla cluster health`, as each node reports them.
      - record: flotilla:node_findings
        expr: max by (job, instance, kind) (flotilla_findings) * on (job, instance) group_left (cluster_id, node_id) flotilla:node
      # The health findings of each cluster. An isolated node reports all other nodes as down, so its findings count
      # only if no node can reach a majority.
      - record: flotilla:findings
        expr: |
          max by (cluster_id, kind) (
            flotilla:node_findings{cluster_id!=""} unless on (job, instance) flotilla:node_findings{kind="no_majority"} > 0
          )
          or max by (cluster_id, kind) (flotilla:node_findings{cluster_id!=""})

      # The node_down finding covers a node that is isolated from the other nodes, and a node that is not a scrape
      # target, such as a pod that cannot be scheduled.
      - alert: NodeDown
        expr: |
          (up == 0) * on (job, instance) group_left (cluster_id, node_id) flotilla:node
          or on (cluster_id) flotilla:findings{kind="node_down"} > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ if $labels.instance }}Node {{ $labels.instance }} does not respond{{ else }}The cluster cannot reach {{ $value }} of its nodes; `flotilla cluster health` lists them{{ end }}. Restart or replace the node before a second node fails."
          runbook: docs/runbook.md#a-node-is-down
      - alert: NoMajority
        expr: flotilla:findings{kind="no_majority"} > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "The cluster has lost its quorum: no node can reach a majority, so most writes fail. Start the nodes that `flotilla cluster health` lists, or fix the network between them."
          runbook: docs/runbook.md#the-majority-is-gone
      - alert: NoController
        expr: flotilla:findings{kind="no_controller"} > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "The controller has no leader, so topics and nodes cannot be changed. Check /readyz on each node. A majority of the nodes must be running and able to reach each other."
          runbook: docs/runbook.md#the-majority-is-gone
      - alert: OfflinePartition
        expr: flotilla:findings{kind="leaderless"} > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} partitions have no leader because a majority of their replicas is down. Find their nodes with `flotilla topic describe`, and start those nodes."
          runbook: docs/runbook.md#partitions-have-no-leader
      - alert: NodeFailed
        expr: flotilla:findings{kind="node_failed"} > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} nodes are running but cannot replicate because of a disk or network fault. Run `flotilla cluster health` to see the nodes and the causes, and do not stop another node."
          runbook: docs/runbook.md#a-node-is-running-but-has-failed
      - alert: NodeUnready
        expr: flotilla:node_findings{kind="node_unready"} > 0 unless on (cluster_id) flotilla:findings{kind="no_majority"} > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.instance }} is running but is not ready to serve clients. Check /readyz on that node for the reason."
          runbook: docs/runbook.md#a-node-is-not-ready
      - alert: MetadataStale
        expr: flotilla:findings{kind="metadata_stale"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} nodes are behind the cluster's metadata, so their clients see old topics and permissions. Find them with `flotilla cluster health`, and check their disks and their links to the controller's leader."
          runbook: docs/runbook.md#a-node-has-stale-metadata
      - alert: FoundersMissing
        expr: flotilla:findings{kind="founders_missing"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} of the cluster's initial nodes have not registered. Start every node that is listed in `seeds`."
          runbook: docs/runbook.md#the-cluster-does-not-form
      - alert: LinkCut
        expr: flotilla:findings{kind="link_cut"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} pairs of nodes cannot reach each other. Find them with `flotilla cluster health`, and check the network, the firewalls and the MTU."
          runbook: docs/runbook.md#two-nodes-cannot-reach-each-other
      - alert: SharedAddress
        expr: flotilla:findings{kind="shared_address"} > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Two nodes advertise the same address, so clients cannot reach one of them. Find the nodes with `flotilla cluster health`, and give each node its own address under `advertise`."
          runbook: docs/runbook.md#clients-cannot-connect
      - alert: FolderForked
        expr: flotilla:findings{kind="fork"} > 0
        for: 0m
        labels: { severity: page }
        annotations:
          summary: "The data directories of two nodes have conflicting histories, so the nodes reject each other. Flotilla does not repair this automatically. Run `flotilla cluster health` for the next steps."
          runbook: docs/runbook.md#data-folders-have-forked
      - alert: UnderReplicated
        expr: flotilla:findings{kind="under_replicated"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} partitions have a replica that is down or out of sync, and one more failure may make them unavailable. Start any node that is down, and do not stop another node."
          runbook: docs/runbook.md#replicas-are-missing
      - alert: RackHoldsMajority
        expr: flotilla:findings{kind="rack_holds_majority"} > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "Losing one rack would leave the controller or some partitions without a majority. Check with `flotilla cluster health` that all nodes are healthy, and then run `flotilla rebalance apply`."
          runbook: docs/runbook.md#one-rack-holds-a-majority
      - alert: FewReplicas
        expr: |
          sum by (cluster_id) (flotilla:findings{kind=~"one_replica|two_replicas"}) > 0
          and on (cluster_id) count by (cluster_id) (flotilla:node) >= 3
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} topics have only one or two replicas, and become unavailable when one node fails. Find them with `flotilla cluster health`, and run `flotilla topic raise-replicas`."
          runbook: docs/runbook.md#topics-have-too-few-replicas
      - alert: NodeSlow
        expr: flotilla:findings{kind="node_slow"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} nodes are much slower than the others because of a slow disk or a lack of CPU time. Run `flotilla cluster health` to see the nodes and the causes."
          runbook: docs/runbook.md#a-node-is-slow
      - alert: NodeStalls
        expr: flotilla:findings{kind="node_stalls"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} nodes stall repeatedly, so failovers take longer. Find the nodes with `flotilla cluster health`. Give them more CPU, or raise raft.node_dead_after on all nodes."
          runbook: docs/runbook.md#leaders-keep-changing
      - alert: DiskQuotaReached
        expr: flotilla:findings{kind="disk_quota_reached"} > 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "A virtual host or a topic prefix has reached its disk quota, so its writes are rejected. Find it with `flotilla quota ls`. Delete data, shorten retention, or raise the quota."
          runbook: docs/runbook.md#a-disk-quota-is-reached
      - alert: DiskQuotaLow
        expr: flotilla:findings{kind="disk_quota_low"} > 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "A virtual host or a topic prefix uses more than 80% of its disk quota. Find it with `flotilla quota ls`. Delete data, shorten retention, or raise the quota."
          runbook: docs/runbook.md#a-disk-quota-is-reached
      - alert: MigrationNeedsAttention
        expr: flotilla:findings{kind=~"migration_stopped|migration_unattended|migration_writes_refused"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A migration from another broker has stopped copying, or a read-only topic has rejected writes. Run `flotilla cluster health` for the reason."
          runbook: docs/runbook.md#a-migration-is-in-progress
      # The three cases: the lag is large, it has not fallen for 10 minutes, or it is unknown.
      - alert: MigrationCopyBackLags
        expr: |
          max by (cluster_id, migration) (
            (
              flotilla_migration_copy_back_lag > 100000
              or (min_over_time(flotilla_migration_copy_back_lag[10m]) > 0 and resets(flotilla_migration_copy_back_lag[10m]) == 0)
              or (flotilla_migration_copy_back_topics > 0 unless flotilla_migration_copy_back_lag)
            ) * on (job, instance) group_left (cluster_id) flotilla:node
          )
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The copy back to a migration's source is far behind or stalled, or its lag is unknown. A sudden rollback would lack these records, and retention cannot delete them. Run `flotilla migrate status`."
          runbook: docs/runbook.md#a-migration-is-in-progress
      - alert: LimitNear
        expr: flotilla:findings{kind="limit_near"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Something that accumulates, such as topics, groups or transactional ids, has reached 80% of its limit. `flotilla cluster health` names the limit and the remedy."
          runbook: docs/runbook.md#a-limit-is-nearly-reached
      - alert: MemoryShort
        expr: flotilla:findings{kind="memory_short"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Requests wait for a node's memory, or stalled clients, queues or nodes hold much of it. `flotilla cluster health` names them and the remedy."
          runbook: docs/runbook.md#a-node-is-short-of-memory
      - alert: BoundReached
        expr: flotilla:findings{kind="bound_reached"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "An internal limit is blocking a queue or named cursor, or the space for Redis strings is nearly full. For example, a few busy keys can block a queue that is ordered by key. Run `flotilla cluster health` to see the limit and what to do."
          runbook: docs/runbook.md#a-bound-stops-a-queue
      - alert: ShareGroupBlocked
        expr: flotilla:findings{kind="share_group_blocked"} > 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "A share group receives no records from a partition, because a Redis consumer group, JetStream consumer or other cursor there has the same name. Find the cursor with `flotilla cluster health`. Use another group name, or delete the cursor if it is unused."
          runbook: docs/runbook.md#a-share-group-gets-nothing
      # A node reports a transaction only after half of its timeout, so a Flink job with a long checkpoint interval
      # does not trigger this alert.
      - alert: LongTransaction
        expr: max by (cluster_id, transactional_id, topic) (flotilla_long_transaction_seconds * on (job, instance) group_left (cluster_id) flotilla:node)
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ if $labels.transactional_id }}Transaction {{ $labels.transactional_id }}{{ else }}A transaction with an unknown id{{ end }} has blocked the consumers of {{ $labels.topic }} for {{ $value }} s. Check its producer. `flotilla transaction abort ID` aborts the transaction immediately and discards its records."
          runbook: docs/runbook.md#a-transaction-holds-readers-up
      - alert: ClockWrong
        expr: max by (cluster_id) (flotilla:findings{kind=~"clock_wrong|clocks_differ"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The clocks of the nodes differ by more than a minute. Find the nodes with `flotilla cluster health`, and enable NTP on them. A second wrong clock can make messages expire early."
          runbook: docs/runbook.md#a-clock-is-wrong
      - alert: QuarantinedReplica
        expr: sum by (cluster_id) (flotilla_quarantined_replicas * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "A replica is quarantined because its data is inconsistent or differs from its leader's log. Check /readyz on its node to see the replica, the reason and what to do."
          runbook: docs/runbook.md#a-replica-is-quarantined
      - alert: ReplicaDamaged
        expr: flotilla:findings{kind="replica_damaged"} > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "A replica has unreadable or inconsistent data, and has not been repaired automatically. Run `flotilla cluster health` to see the node, the replica, the error and what to do."
          runbook: docs/runbook.md#a-replica-is-quarantined
      - alert: RecoveryUnfinished
        expr: flotilla:findings{kind="recovery_unfinished"} > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "A recovery from a lost majority has not finished, so the metadata may be frozen. If `flotilla cluster recover` is not running, repeat the command."
          runbook: docs/runbook.md#two-nodes-are-gone-for-good
      - alert: DuplicateNode
        expr: flotilla:findings{kind="duplicate_node"} > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "A second process has used the id of a running node, and was rejected. Find its address with `flotilla cluster health`, and keep both data directories."
          runbook: docs/runbook.md#a-second-process-uses-a-nodes-id
      - alert: CopyWaiting
        expr: flotilla:findings{kind="copy_waiting"} > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Replicas cannot be copied to {{ $value }} nodes because their disks are too full. Find the nodes with `flotilla cluster health`. Free disk space, or cancel the moves."
          runbook: docs/runbook.md#a-copy-waits-for-disk-space
      - alert: RepairBlocked
        expr: flotilla:findings{kind="repair_blocked"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A node has been down for longer than repair.after.ms, but the cluster cannot rebuild its replicas on other nodes. Run `flotilla automation status` to see the reason and what to do."
          runbook: docs/runbook.md#a-repair-or-rebalance-waits
      - alert: ReplicasDiffer
        expr: max by (cluster_id, group, nodes) (flotilla_replicas_differ_at_index * on (job, instance) group_left (cluster_id) flotilla:node)
        for: 0m
        labels: { severity: page }
        annotations:
          summary: "Nodes {{ $labels.nodes }} have different metadata or consumer group state in Raft group {{ $labels.group }} at index {{ $value }}. Flotilla does not repair this automatically. Run `flotilla cluster health` for the next steps."
          runbook: docs/runbook.md#replicas-differ
      - alert: OutgrownReplica
        expr: sum by (cluster_id) (flotilla_outgrown_replicas * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "The state of the controller or a group coordinator is too large for a snapshot, so its log keeps growing. The node's log shows which one. For a coordinator, delete consumer groups. For the controller, delete topics, queues and bindings."
          runbook: docs/runbook.md#the-metadata-is-too-large
      - alert: BrokenInvariant
        expr: flotilla_broken_invariants * on (job, instance) group_left (cluster_id) flotilla:node > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} internal checks have failed on {{ $labels.instance }}. This is a bug. Report it with the errors from the node's log. A restart resets the count."
          runbook: docs/runbook.md#a-node-reports-a-bug
      # Covers every kind of consumer, under the label group, cursor or queue. A queue that has had no consumer for a
      # day is ignored, because it may be a dead-letter or retry queue.
      - alert: GroupLagSeconds
        expr: |
          max by (cluster_id, group, cursor, queue, topic) (
            (
              label_replace(flotilla_consumer_lag_seconds{kind=~"kafka_group|share_group"}, "group", "$1", "consumer", "(.*)")
              or label_replace(flotilla_consumer_lag_seconds{kind!~"kafka_group|share_group|queue"}, "cursor", "$1", "consumer", "(.*)")
              or label_replace(
                flotilla_consumer_lag_seconds{kind="queue"}
                and on (job, topic) max_over_time(flotilla_consumer_members{kind="queue"}[1d]) > 0,
                "queue", "$1", "consumer", "(.*)"
              )
            ) * on (job, instance) group_left (cluster_id) flotilla:node
          ) > 300
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The consumer lag of {{ if $labels.group }}group {{ $labels.group }}{{ else }}{{ or $labels.cursor $labels.queue }}{{ end }} on {{ $labels.topic }} is {{ $value }} s. Run `flotilla consumer ls {{ $labels.topic }}`, and check whether the consumers are stopped or too slow."
          runbook: docs/runbook.md#a-group-falls-behind
      - alert: GroupLagGrowing
        expr: |
          sum by (cluster_id, group) (deriv(flotilla_consumer_group_lag_records[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
          and sum by (cluster_id, group) (flotilla_consumer_group_lag_records * on (job, instance) group_left (cluster_id) flotilla:node) > 10000
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The lag of consumer group {{ $labels.group }} is growing by {{ $value }} records per second, because producers write faster than the group reads. Check the consumers, or add more."
          runbook: docs/runbook.md#a-group-falls-behind
      - alert: GroupWithoutMembers
        expr: |
          max by (cluster_id, group) (flotilla_consumer_group_members * on (job, instance) group_left (cluster_id) flotilla:node) == 0
          and sum by (cluster_id, group) (flotilla_consumer_group_lag_records * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Consumer group {{ $labels.group }} has unread records but no members. Start its consumers, or delete the group if it is no longer needed."
          runbook: docs/runbook.md#a-group-falls-behind
      - alert: GroupLostRecords
        expr: max by (cluster_id, group, topic) (max_over_time(flotilla_consumer_group_lost_records[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "Retention has deleted {{ $value }} records from {{ $labels.topic }} before consumer group {{ $labels.group }} committed them. Add consumers, or increase the retention."
          runbook: docs/runbook.md#a-cursor-loses-messages
      - alert: CursorLostMessages
        expr: sum by (cluster_id, cursor, topic) (increase(flotilla_cursor_lost_total[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "Retention or a trim has deleted messages from {{ $labels.topic }} before cursor {{ $labels.cursor }} read them. `flotilla cursor ls` shows how many. Increase the retention, or set `pins=true` on the cursor."
          runbook: docs/runbook.md#a-cursor-loses-messages
      - alert: CursorDeadMessages
        expr: sum by (cluster_id, cursor, topic) (increase(flotilla_cursor_dead_total[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "Messages of the cursor or share group {{ $labels.cursor }} on {{ $labels.topic }} were rejected or have reached the delivery limit. Fix the cause, and then run `flotilla cursor redrive`."
          runbook: docs/runbook.md#a-consumer-has-dead-messages
      - alert: CursorDeadLettersWait
        expr: sum by (cluster_id, cursor, topic) (flotilla_cursor_dead_letters_waiting * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Cursor {{ $labels.cursor }} on {{ $labels.topic }} cannot write {{ $value }} dead letters to its dead-letter topic, so retention cannot shrink the log. Find the dead-letter topic with `flotilla cursor ls`, and make sure that it exists and has a leader."
          runbook: docs/runbook.md#dead-letters-wait
      - alert: QueueBacklog
        expr: |
          sum by (cluster_id, vhost, queue) (flotilla_queue_messages_ready * on (job, instance) group_left (cluster_id) flotilla:node) > 10000
          and sum by (cluster_id, vhost, queue) (deriv(flotilla_queue_messages_ready[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Queue {{ $labels.queue }} has {{ $value }} ready messages and is growing, because its consumers are too few or too slow. Check the consumers with `flotilla queue describe --vhost {{ $labels.vhost }} {{ $labels.queue }}`."
          runbook: docs/runbook.md#a-queue-grows
      - alert: QueueOldestUnacked
        expr: max by (cluster_id, vhost, queue) (flotilla_queue_oldest_unacked_seconds * on (job, instance) group_left (cluster_id) flotilla:node) > 600
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A message in queue {{ $labels.queue }} has been unacknowledged for {{ $value }} s. Check whether its consumer hangs. After x-consumer-timeout, the message is delivered to another consumer."
          runbook: docs/runbook.md#a-consumer-holds-a-message
      - alert: QueueDeadLetters
        expr: sum by (cluster_id, vhost, queue, reason) (rate(flotilla_queue_dead_total[5m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Queue {{ $labels.queue }} is dead-lettering {{ $value }} messages per second ({{ $labels.reason }}). Inspect the dead-letter queue with `flotilla queue peek`. Fix the cause, and then send the messages back with `flotilla queue redrive`."
          runbook: docs/runbook.md#messages-die
      - alert: MessagesUnroutable
        expr: sum by (cluster_id, instance) (rate(flotilla_unroutable_total[5m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Clients of {{ $labels.instance }} are publishing messages that reach no queue. Check for a missing binding or a wrong routing key."
          runbook: docs/runbook.md#messages-reach-no-queue
      - alert: DiskFullSoon
        expr: predict_linear(flotilla_disk_free_bytes[6h], 24 * 3600) * on (job, instance) group_left (cluster_id) flotilla:node < 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "At the current rate, the disk of {{ $labels.instance }} will be full within a day. Check what uses the space with `flotilla partition describe`. Add space, or lower retention.ms or retention.bytes."
          runbook: docs/runbook.md#a-disk-is-full
      - alert: DiskLow
        expr: flotilla_disk_free_bytes * on (job, instance) group_left (cluster_id) flotilla:node < 2 * 1024 * 1024 * 1024
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} has less than 2 GiB free. The node rejects writes below storage.disk_free_bytes_min. Add space, or reduce retention."
          runbook: docs/runbook.md#a-disk-is-full
      - alert: DiskFull
        expr: flotilla:findings{kind="disk_low"} > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "The free disk space of {{ $value }} nodes is near or below storage.disk_free_bytes_min, so writes are blocked or rejected. `flotilla cluster health` lists the nodes and their largest topics. Add space, or reduce retention."
          runbook: docs/runbook.md#a-disk-is-full
      - alert: FsyncStuck
        expr: flotilla_write_running_seconds * on (job, instance) group_left (cluster_id) flotilla:node > 10
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "A write to the disk of {{ $labels.instance }} has been running for more than 10 s. Check the device and the kernel log."
          runbook: docs/runbook.md#writes-are-slow
      - alert: FsyncSlow
        expr: |
          histogram_quantile(0.99, sum by (cluster_id, instance, le) (
            rate(flotilla_fsync_seconds_bucket[5m]) * on (job, instance) group_left (cluster_id) flotilla:node
          )) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The 99th percentile of fsync latency on {{ $labels.instance }} is above 100 ms, and every acknowledgement waits for an fsync. Check whether the disk is overloaded or shared."
          runbook: docs/runbook.md#writes-are-slow
      - alert: CommitSlow
        expr: |
          histogram_quantile(0.99, sum by (cluster_id, instance, le) (
            rate(flotilla_commit_seconds_bucket[5m]) * on (job, instance) group_left (cluster_id) flotilla:node
          )) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The 99th percentile of commit latency on {{ $labels.instance }} is above 1 s. Check the disks, the network between the nodes, and CPU usage."
          runbook: docs/runbook.md#writes-are-slow
      - alert: ElectionChurn
        expr: sum by (cluster_id, instance) (rate(flotilla_raft_elections_total[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Partition leaders are changing frequently on {{ $labels.instance }}. Check for process pauses, slow disks, and packet loss between the nodes."
          runbook: docs/runbook.md#leaders-keep-changing
      - alert: ConnectionsRefused
        expr: sum by (cluster_id, instance) (rate(flotilla_connections_refused_total[5m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.instance }} is rejecting connections because it is out of service or has reached a connection limit. Check its /readyz, limits.connections_max and the limit on open files, and look for clients that reconnect in a loop."
          runbook: docs/runbook.md#clients-cannot-connect
      # Nodes renew certificates from the cluster's CA 30 days before expiry. Let's Encrypt clients and cert-manager
      # do the same, so this alert fires only when a renewal is overdue.
      - alert: CertificateEndsSoon
        expr: flotilla_certificate_days_left * on (job, instance) group_left (cluster_id) flotilla:node < 21
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "A certificate ({{ $labels.certificate }}) of {{ $labels.instance }} expires in {{ $value }} days, and clients will then reject the node. Renew the certificate in tls.certificate, or replace the CA with `flotilla tls rotate`."
          runbook: docs/runbook.md#a-certificate-ends-soon
      - alert: CertificateInvalid
        expr: flotilla:findings{kind="certificate_invalid"} > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "A node's certificate has expired or is not valid yet, so TLS clients reject the node. Find the node and the certificate with `flotilla cluster health`, and replace the certificate."
          runbook: docs/runbook.md#a-certificate-ends-soon
      - alert: IssuerUnreachable
        expr: flotilla:findings{kind="issuer_unreachable"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A node cannot fetch the keys of an OAuth issuer, so tokens that are signed with a new key do not work. Run `flotilla cluster health` for the reason."
          runbook: docs/runbook.md#logins-by-token-fail
      # Every node reports this finding, so the alert still fires when the archiving node is down. The age of the
      # archive may be unknown in that case.
      - alert: ArchiveStale
        expr: flotilla:findings{kind="archive_stale"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The archive has had no complete recovery point for three intervals, or no running node has an archive location. Writes after the last recovery point are not backed up. Run `flotilla archive status` for the reason."
          runbook: docs/runbook.md#the-archive-is-stale
      - alert: ArchiveDamaged
        expr: flotilla:findings{kind="archive_damaged"} > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "An object in the archive is missing or was modified, so some recovery points cannot be restored. `flotilla archive status` shows the object. Check what else changes the archive location, for example a lifecycle rule."
          runbook: docs/runbook.md#the-archive-is-damaged
      - alert: ArchiveAtRisk
        expr: flotilla:findings{kind="archive_at_risk"} > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "Recovery points are being stored, but a node cannot archive, nodes have different archive locations or keys, or old recovery points cannot be deleted. Run `flotilla archive status` for the reason."
          runbook: docs/runbook.md#the-archive-is-at-risk
      - alert: ActorsRestart
        expr: increase(flotilla_actor_restarts_total[10m]) * on (job, instance) group_left (cluster_id) flotilla:node > 5
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "Partition tasks on {{ $labels.instance }} are failing and restarting repeatedly. This is a bug. Report it with the errors from the node's log."
          runbook: docs/runbook.md#a-node-reports-a-bug
