# Alerts for Prometheus (rule_files). Each says what it means and what to do, and has the label cluster_id. The job may have any name.
# `runbook` names a section of the manual, which the package has in /usr/share/doc/flotilla.
# tests/deploy/alerts.yml has a firing and a quiet case for each. Keep the rules in one group: the alerts read the three records.
groups:
  - name: flotilla
    rules:
      # 1 for each target that is a node, with its cluster_id and node_id. A node that does not answer keeps them.
      # A node of 0.1.0, or one that was down when Prometheus started, has neither.
      - record: flotilla:node
        expr: |
          topk by (job, instance) (1, group by (job, instance, cluster_id, node_id) (flotilla_node_info))
          or on (job, instance) (flotilla:node and on (job, instance) up == 0)
          or on (job, instance) group by (job, instance) (
            up{job="flotilla"} or (up and on (job, instance) last_over_time(flotilla_image_version[1h]))
          )
      # What `flotilla cluster health` finds, as each node sees it.
      - record: flotilla:node_findings
        expr: max by (job, instance, kind) (flotilla_findings) * on (job, instance) group_left (cluster_id, node_id) flotilla:node
      # The same for each cluster. A node that is cut off takes the others for dead, so it counts only if no node has a majority.
      - record: flotilla:findings
        expr: |
          max by (cluster_id, kind) (
            flotilla:node_findings{cluster_id!=""} unless on (job, instance) flotilla:node_findings{kind="no_majority"} > 0
          )
          or max by (cluster_id, kind) (flotilla:node_findings{cluster_id!=""})

      # The finding covers a node that is cut off from the others, or is no target, like a pod that cannot be scheduled.
      - alert: NodeDown
        expr: |
          (up == 0) * on (job, instance) group_left (cluster_id, node_id) flotilla:node
          or on (cluster_id) flotilla:findings{kind="node_down"} > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ if $labels.instance }}Node {{ $labels.instance }} does not answer{{ else }}The cluster misses {{ $value }} of its nodes; `flotilla cluster health` names them{{ end }}. Start the node again, or replace it before a second one goes."
          runbook: docs/runbook.md#a-node-is-down
      - alert: NoMajority
        expr: flotilla:findings{kind="no_majority"} > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "No node reaches a majority of the cluster, so nothing can be written. Start the nodes that `flotilla cluster health` names, or mend the network between them."
          runbook: docs/runbook.md#the-majority-is-gone
      - alert: NoController
        expr: flotilla:findings{kind="no_controller"} > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "Nobody leads the controller: topics and nodes cannot change. Look at /readyz of each node: a majority has to be up and reach each other."
          runbook: docs/runbook.md#the-majority-is-gone
      - alert: OfflinePartition
        expr: flotilla:findings{kind="leaderless"} > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} partitions have no leader: a majority of their replicas is down. `flotilla topic describe` says which nodes hold them."
          runbook: docs/runbook.md#partitions-have-no-leader
      - alert: NodeUnready
        expr: flotilla:node_findings{kind="node_unready"} > 0 unless on (cluster_id) flotilla:findings{kind="no_majority"} > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.instance }} runs and does not serve. Its /readyz says why."
          runbook: docs/runbook.md#a-node-is-not-ready
      - alert: FoundersMissing
        expr: flotilla:findings{kind="founders_missing"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} of the nodes that founded the cluster have not registered. Start every node that `seeds` names."
          runbook: docs/runbook.md#the-cluster-does-not-form
      - alert: LinkCut
        expr: flotilla:findings{kind="link_cut"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} links between nodes are cut. `flotilla cluster health` names them: look at the network and the firewalls."
          runbook: docs/runbook.md#two-nodes-cannot-reach-each-other
      - alert: SharedAddress
        expr: flotilla:findings{kind="shared_address"} > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Two nodes tell clients the same address, so clients miss one of them. `flotilla cluster health` names them: give each its own under `advertise`."
          runbook: docs/runbook.md#clients-cannot-connect
      - alert: FolderForked
        expr: flotilla:findings{kind="fork"} > 0
        for: 0m
        labels: { severity: page }
        annotations:
          summary: "The data folders of two nodes have different histories, and refuse each other. Nothing is replaced by itself; `flotilla cluster health` says what to do."
          runbook: docs/runbook.md#data-folders-have-forked
      - alert: UnderReplicated
        expr: flotilla:findings{kind="under_replicated"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} partitions have fewer replicas alive and in sync than they should. One more failure may stop them."
          runbook: docs/runbook.md#replicas-are-missing
      - alert: FewReplicas
        expr: |
          sum by (cluster_id) (flotilla:findings{kind=~"one_replica|two_replicas"}) > 0
          and on (cluster_id) count by (cluster_id) (flotilla:node) >= 3
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} topics have one or two replicas, and stop when one node dies. `flotilla cluster health` names them; `flotilla topic alter NAME --replication 3` mends each."
          runbook: docs/runbook.md#topics-have-too-few-replicas
      - alert: NodeStalls
        expr: flotilla:findings{kind="node_stalls"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} nodes keep standing still, so failovers wait longer. `flotilla cluster health` names them: give them processor time, or raise raft.node_dead_after on all nodes."
          runbook: docs/runbook.md#leaders-keep-changing
      - alert: BoundReached
        expr: flotilla:findings{kind="bound_reached"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A bound stops the work of a queue or a named cursor, as when hot keys fill the look-ahead of order by key, or Redis' strings are nearly full. `flotilla cluster health` names it, and says what to do."
          runbook: docs/runbook.md#a-bound-stops-a-queue
      - alert: ShareGroupBlocked
        expr: flotilla:findings{kind="share_group_blocked"} > 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "A share group gets no records from a partition, because a Redis group, a JetStream consumer or another cursor has its name there. `flotilla cluster health` names the cursor."
          runbook: docs/runbook.md#a-share-group-gets-nothing
      # A node reports a transaction from half of its timeout on, so a Flink job with long checkpoints stays quiet.
      - alert: LongTransaction
        expr: max by (cluster_id, transactional_id, topic) (flotilla_long_transaction_seconds * on (job, instance) group_left (cluster_id) flotilla:node)
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ if $labels.transactional_id }}The transaction {{ $labels.transactional_id }}{{ else }}A transaction that no coordinator names{{ end }} has held up the readers of {{ $labels.topic }} for {{ $value }} s. Check its producer; `flotilla transaction abort ID` ends it at once, and its records are then never delivered."
          runbook: docs/runbook.md#a-transaction-holds-readers-up
      - alert: ClockWrong
        expr: max by (cluster_id) (flotilla:findings{kind=~"clock_wrong|clocks_differ"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The clocks of the nodes differ by more than a minute. `flotilla cluster health` names the nodes: set their clocks by NTP, before a second wrong clock makes messages expire early."
          runbook: docs/runbook.md#a-clock-is-wrong
      - alert: QuarantinedReplica
        expr: sum by (cluster_id) (flotilla_quarantined_replicas * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "A replica takes no part because its disk contradicts its leader's log or itself. /readyz of its node says which, why and what to do."
          runbook: docs/runbook.md#a-replica-is-quarantined
      - alert: ReplicasDiffer
        expr: max by (cluster_id, group, nodes) (flotilla_replicas_differ_at_index * on (job, instance) group_left (cluster_id) flotilla:node)
        for: 0m
        labels: { severity: page }
        annotations:
          summary: "Nodes {{ $labels.nodes }} hold different metadata or consumer groups in Raft group {{ $labels.group }}, at index {{ $value }}. Nothing is replaced by itself; `flotilla cluster health` says what to do."
          runbook: docs/runbook.md#replicas-differ
      - alert: OutgrownReplica
        expr: sum by (cluster_id) (flotilla_outgrown_replicas * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "The metadata or a coordinator of groups is too large for a snapshot, so that its log only grows. The node's log says which: delete groups, or topics, queues and bindings."
          runbook: docs/runbook.md#the-metadata-is-too-large
      - alert: BrokenInvariant
        expr: flotilla_broken_invariants * on (job, instance) group_left (cluster_id) flotilla:node > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} internal checks have failed on {{ $labels.instance }}. That is a bug: report it with the errors in the node's log. A restart resets the count."
          runbook: docs/runbook.md#a-node-reports-a-bug
      # All kinds of consumer, each under the label group, cursor or queue. A queue that has had no worker for a day may
      # hold dead letters or retries by design. A node of 0.2.0 has only the metrics of groups and of cursors.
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
              or (flotilla_consumer_group_lag_seconds or flotilla_cursor_lag_seconds) unless on (job, instance) flotilla_ephemeral_consumers
            ) * on (job, instance) group_left (cluster_id) flotilla:node
          ) > 300
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A message of {{ $labels.topic }} has waited {{ $value }} s for {{ if $labels.group }}group {{ $labels.group }}{{ else }}{{ or $labels.cursor $labels.queue }}{{ end }}. `flotilla consumer ls {{ $labels.topic }}` shows the groups, workers and cursors that read it."
          runbook: docs/runbook.md#a-group-falls-behind
      - alert: GroupLagGrowing
        expr: |
          sum by (cluster_id, group) (deriv(flotilla_consumer_group_lag_records[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
          and sum by (cluster_id, group) (flotilla_consumer_group_lag_records * on (job, instance) group_left (cluster_id) flotilla:node) > 10000
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The lag of group {{ $labels.group }} grows by {{ $value }} records a second: it reads more slowly than is written."
          runbook: docs/runbook.md#a-group-falls-behind
      - alert: GroupWithoutMembers
        expr: |
          max by (cluster_id, group) (flotilla_consumer_group_members * on (job, instance) group_left (cluster_id) flotilla:node) == 0
          and sum by (cluster_id, group) (flotilla_consumer_group_lag_records * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Group {{ $labels.group }} has records to read and no member to read them."
          runbook: docs/runbook.md#a-group-falls-behind
      - alert: CursorLostMessages
        expr: sum by (cluster_id, cursor, topic) (increase(flotilla_cursor_lost_total[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "Retention or a trim has deleted messages of {{ $labels.topic }} that cursor {{ $labels.cursor }} had not read. `flotilla cursor ls` counts them: keep records longer, or set the rule `pins`."
          runbook: docs/runbook.md#a-cursor-loses-messages
      - alert: CursorDeadLettersWait
        expr: sum by (cluster_id, cursor, topic) (flotilla_cursor_dead_letters_waiting * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} dead letters of cursor {{ $labels.cursor }} on {{ $labels.topic }} cannot leave, and keep its log from shrinking. `flotilla cursor ls` names their topic: create it, or give it a leader."
          runbook: docs/runbook.md#dead-letters-wait
      - alert: QueueBacklog
        expr: |
          sum by (cluster_id, vhost, queue) (flotilla_queue_messages_ready * on (job, instance) group_left (cluster_id) flotilla:node) > 10000
          and sum by (cluster_id, vhost, queue) (deriv(flotilla_queue_messages_ready[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Queue {{ $labels.queue }} has {{ $value }} messages to be delivered and grows: its consumers are too few or too slow. `flotilla queue describe --vhost {{ $labels.vhost }} {{ $labels.queue }}` says how many there are."
          runbook: docs/runbook.md#a-queue-grows
      - alert: QueueOldestUnacked
        expr: max by (cluster_id, vhost, queue) (flotilla_queue_oldest_unacked_seconds * on (job, instance) group_left (cluster_id) flotilla:node) > 600
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A consumer of queue {{ $labels.queue }} has had a message for {{ $value }} s without acknowledging it: look whether it hangs. After x-consumer-timeout the message is given to another."
          runbook: docs/runbook.md#a-consumer-holds-a-message
      - alert: QueueDeadLetters
        expr: sum by (cluster_id, vhost, queue, reason) (rate(flotilla_queue_dead_total[5m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} messages a second die in queue {{ $labels.queue }} ({{ $labels.reason }}). `flotilla queue peek` of where its dead letters go shows them; `flotilla queue redrive` sends them back once the cause is gone."
          runbook: docs/runbook.md#messages-die
      - alert: MessagesUnroutable
        expr: sum by (cluster_id, instance) (rate(flotilla_unroutable_total[5m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Clients of {{ $labels.instance }} publish messages that no queue gets: a binding is missing, or a routing key is wrong."
          runbook: docs/runbook.md#messages-reach-no-queue
      - alert: DiskFullSoon
        expr: predict_linear(flotilla_disk_free_bytes[6h], 24 * 3600) * on (job, instance) group_left (cluster_id) flotilla:node < 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within a day at this rate. `flotilla partition describe` says what holds the bytes; retention.ms and retention.bytes free them."
          runbook: docs/runbook.md#a-disk-is-full
      - alert: DiskLow
        expr: flotilla_disk_free_bytes * on (job, instance) group_left (cluster_id) flotilla:node < 2 * 1024 * 1024 * 1024
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Less than 2 GiB are left on the disk of {{ $labels.instance }}. Below storage.disk_free_bytes_min it refuses appends."
          runbook: docs/runbook.md#a-disk-is-full
      - alert: DiskFull
        expr: flotilla:findings{kind="disk_low"} > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "The disks of {{ $value }} nodes are below storage.disk_free_bytes_min, and writes are refused. `flotilla cluster health` names the nodes and their largest topics."
          runbook: docs/runbook.md#a-disk-is-full
      - alert: FsyncSlow
        expr: |
          histogram_quantile(0.99, sum by (cluster_id, instance, le) (
            rate(flotilla_fsync_seconds_bucket[5m]) * on (job, instance) group_left (cluster_id) flotilla:node
          )) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "One in a hundred fsyncs of {{ $labels.instance }} takes more than 100 ms. Every confirm waits for them."
          runbook: docs/runbook.md#writes-are-slow
      - alert: CommitSlow
        expr: |
          histogram_quantile(0.99, sum by (cluster_id, instance, le) (
            rate(flotilla_commit_seconds_bucket[5m]) * on (job, instance) group_left (cluster_id) flotilla:node
          )) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "One in a hundred commits through {{ $labels.instance }} takes more than a second."
          runbook: docs/runbook.md#writes-are-slow
      - alert: ElectionChurn
        expr: sum by (cluster_id, instance) (rate(flotilla_raft_elections_total[10m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Leaders of partitions change all the time on {{ $labels.instance }}: look for pauses, slow disks and lost packets between the nodes."
          runbook: docs/runbook.md#leaders-keep-changing
      - alert: ConnectionsRefused
        expr: sum by (cluster_id, instance) (rate(flotilla_connections_refused_total[5m]) * on (job, instance) group_left (cluster_id) flotilla:node) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} closes connections over its bound: limits.connections_max, too few open files, or clients that reconnect in a loop."
          runbook: docs/runbook.md#clients-cannot-connect
      # A node renews a certificate of the cluster's CA with 30 days left, and so do Let's Encrypt's clients and cert-manager.
      - alert: CertificateEndsSoon
        expr: flotilla_certificate_days_left * on (job, instance) group_left (cluster_id) flotilla:node < 21
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "A certificate ({{ $labels.certificate }}) of {{ $labels.instance }} ends in {{ $value }} days, and clients then refuse the node. Renew the files of tls.certificate, or replace the CA with `flotilla tls rotate`."
          runbook: docs/runbook.md#a-certificate-ends-soon
      - alert: CertificateInvalid
        expr: flotilla:findings{kind="certificate_invalid"} > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "A node shows a certificate that has expired or is not valid yet, so TLS clients refuse it. `flotilla cluster health` names the node and the certificate."
          runbook: docs/runbook.md#a-certificate-ends-soon
      - alert: RulesLenient
        expr: flotilla:findings{kind="lenient_rules"} > 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "The cluster is closed but not strict, so a grant alone opens the streams of Redis and NATS. Finalize the upgrade, read `flotilla acl missing`, and run `flotilla acl mode closed` again."
          runbook: docs/runbook.md#the-rules-are-lenient
      # Every node reports the finding, so the alert outlives the archiver's node; the age may be unknown then.
      - alert: ArchiveStale
        expr: flotilla:findings{kind="archive_stale"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The archive has had no whole point for three intervals, or no running node has a place for it, so a lost cluster would lose all since the last point. `flotilla archive status` says why."
          runbook: docs/runbook.md#the-archive-is-stale
      - alert: ArchiveDamaged
        expr: flotilla:findings{kind="archive_damaged"} > 0
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "An object of the archive is missing or changed, so some points cannot be restored. `flotilla archive status` names it: find out what changes the place."
          runbook: docs/runbook.md#the-archive-is-damaged
      - alert: ArchiveAtRisk
        expr: flotilla:findings{kind="archive_at_risk"} > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "The archive gets its points, but a node cannot archive, nodes differ in its place or key, or old points cannot be deleted. `flotilla archive status` says which."
          runbook: docs/runbook.md#the-archive-is-at-risk
      - alert: ActorsRestart
        expr: increase(flotilla_actor_restarts_total[10m]) * on (job, instance) group_left (cluster_id) flotilla:node > 5
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "Partition actors of {{ $labels.instance }} fail again and again; its log says why."
          runbook: docs/runbook.md#a-node-reports-a-bug
