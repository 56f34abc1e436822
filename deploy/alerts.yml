# Alerts for Prometheus (rule_files). Each says what it means and what to do. A unit test checks that every metric exists.
groups:
  - name: flotilla
    rules:
      - alert: NodeDown
        expr: "up{job=\"flotilla\"} == 0"
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Node {{ $labels.instance }} does not answer. Its partitions have leaders elsewhere; start it again, or replace it before a second one goes."
      - alert: NoController
        expr: "max(flotilla_raft_leader{group=\"0\"}) == 0"
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "Nobody leads the controller: topics and nodes cannot change. Look at /readyz of each node: a majority has to be up and reach each other."
      - alert: OfflinePartition
        expr: "count(max by (group) (flotilla_raft_leader) == 0) > 0"
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} partitions have no leader: a majority of their replicas is down. `flotilla topic describe` says which nodes hold them."
      - alert: UnderReplicated
        expr: "sum(flotilla_under_replicated_partitions) > 0"
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} partitions have fewer replicas alive and in sync than they should. One more failure may stop them."
      - alert: QuarantinedReplica
        expr: "sum(flotilla_quarantined_replicas) > 0"
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "A replica takes no part because its disk contradicts its leader's log or itself. /readyz of its node says which, why and what to do."
      - alert: ReplicasDiffer
        expr: "max by (group, nodes) (flotilla_replicas_differ_at_index)"
        for: 0m
        labels: { severity: page }
        annotations:
          summary: "Nodes {{ $labels.nodes }} hold different metadata or consumer groups in Raft group {{ $labels.group }}, at index {{ $value }}. Nothing is replaced by itself; `flotilla cluster health` says what to do."
      - alert: OutgrownReplica
        expr: "sum(flotilla_outgrown_replicas) > 0"
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "The metadata or a coordinator of groups is too large for a snapshot, so that its log only grows. The node's log says which: delete groups, or topics, queues and bindings."
      - alert: GroupLagSeconds
        expr: "max by (group, topic) (flotilla_consumer_group_lag_seconds) > 300"
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Group {{ $labels.group }} has left records of {{ $labels.topic }} unread for {{ $value }} s. `flotilla group describe {{ $labels.group }}` says which member reads them."
      - alert: GroupLagGrowing
        expr: "sum by (group) (deriv(flotilla_consumer_group_lag_records[10m])) > 0 and sum by (group) (flotilla_consumer_group_lag_records) > 10000"
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The lag of group {{ $labels.group }} grows by {{ $value }} records a second: it reads more slowly than is written."
      - alert: GroupWithoutMembers
        expr: "flotilla_consumer_group_members == 0 and on (group) sum by (group) (flotilla_consumer_group_lag_records) > 0"
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Group {{ $labels.group }} has records to read and no member to read them."
      - alert: QueueBacklog
        expr: "sum by (vhost, queue) (flotilla_queue_messages_ready) > 10000 and sum by (vhost, queue) (deriv(flotilla_queue_messages_ready[10m])) > 0"
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Queue {{ $labels.queue }} has {{ $value }} messages to be delivered and grows: its consumers are too few or too slow. `flotilla queue describe --vhost {{ $labels.vhost }} {{ $labels.queue }}` says how many there are."
      - alert: QueueOldestUnacked
        expr: "max by (vhost, queue) (flotilla_queue_oldest_unacked_seconds) > 600"
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A consumer of queue {{ $labels.queue }} has had a message for {{ $value }} s without acknowledging it: look whether it hangs. After x-consumer-timeout the message is given to another."
      - alert: QueueDeadLetters
        expr: "sum by (vhost, queue, reason) (rate(flotilla_queue_dead_total[5m])) > 1"
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} messages a second die in queue {{ $labels.queue }} ({{ $labels.reason }}). `flotilla queue peek` of where its dead letters go shows them; `flotilla queue redrive` sends them back once the cause is gone."
      - alert: MessagesUnroutable
        expr: "sum by (instance) (rate(flotilla_unroutable_total[5m])) > 0"
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Clients of {{ $labels.instance }} publish messages that no queue gets: a binding is missing, or a routing key is wrong."
      - alert: DiskFullSoon
        expr: "predict_linear(flotilla_disk_free_bytes[6h], 24 * 3600) < 0"
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within a day at this rate. `flotilla partition describe` says what holds the bytes; retention.ms and retention.bytes free them."
      - alert: DiskLow
        expr: "flotilla_disk_free_bytes < 2 * 1024 * 1024 * 1024"
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Less than 2 GiB are left on the disk of {{ $labels.instance }}. Below storage.disk_free_bytes_min it refuses appends."
      - alert: FsyncSlow
        expr: "histogram_quantile(0.99, sum by (instance, le) (rate(flotilla_fsync_seconds_bucket[5m]))) > 0.1"
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "One in a hundred fsyncs of {{ $labels.instance }} takes more than 100 ms. Every confirm waits for them."
      - alert: CommitSlow
        expr: "histogram_quantile(0.99, sum by (instance, le) (rate(flotilla_commit_seconds_bucket[5m]))) > 1"
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "One in a hundred commits through {{ $labels.instance }} takes more than a second."
      - alert: ElectionChurn
        expr: "sum by (instance) (rate(flotilla_raft_elections_total[10m])) > 1"
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Leaders of partitions change all the time on {{ $labels.instance }}: look for pauses, slow disks and lost packets between the nodes."
      - alert: ConnectionsRefused
        expr: "sum by (instance) (rate(flotilla_connections_refused_total[5m])) > 0"
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} closes connections over its bound: limits.connections_max, too few open files, or clients that reconnect in a loop."
      - alert: ActorsRestart
        expr: "increase(flotilla_actor_restarts_total[10m]) > 5"
        for: 0m
        labels: { severity: ticket }
        annotations:
          summary: "Partition actors of {{ $labels.instance }} fail again and again; its log says why."
