# Cases for `promtool test rules`: each rule of deploy/alerts.yml fires, and stays quiet just short of its cause.
# The nodes a1 to a3 are cluster a, where things go wrong. Node b1 is cluster b, in the same job.
rule_files: [../../../deploy/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a node dies, and is remembered for longer than its metrics
    interval: 1m
    input_series:
      - &a1 { series: 'flotilla_node_info{job="pods", instance="a1", cluster_id="a", node_id="1"}', values: 1x70 }
      - &b1 { series: 'flotilla_node_info{job="pods", instance="b1", cluster_id="b", node_id="1"}', values: 1x70 }
      - { series: 'flotilla_node_info{job="pods", instance="a3", cluster_id="a", node_id="3"}', values: 1 1 stale }
      - { series: 'up{job="pods", instance="a3"}', values: 1 1 0x68 }
      - { series: 'up{job="pods", instance="a1"}', values: 1x70 }
      - { series: 'up{job="pods", instance="b1"}', values: 1x70 }
      - { series: 'up{job="pods", instance="database"}', values: 1 1 0x68 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="node_down"}', values: 0 0 1x68 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="NodeDown", alertstate="firing"}', eval_time: 2m, exp_samples: [] }
      - expr: count by (cluster_id, instance, node_id) (ALERTS{alertname="NodeDown", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a", instance="a3", node_id="3"}', value: 1 }]
      - expr: count by (cluster_id, instance, node_id) (ALERTS{alertname="NodeDown", alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{cluster_id="a", instance="a3", node_id="3"}', value: 1 }]

  - name: a node is known only by an earlier sample, and a node of the shipped job never answers
    interval: 1m
    input_series:
      - { series: 'flotilla_image_version{job="pods", instance="old"}', values: 7 7 stale }
      - { series: 'up{job="pods", instance="old"}', values: 1 1 0x68 }
      - { series: 'up{instance="new", job="flotilla"}', values: 0x70 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="NodeDown", alertstate="firing"}', eval_time: 0m, exp_samples: [] }
      - expr: count by (instance) (ALERTS{alertname="NodeDown", alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{instance="old"}', value: 1 }, { labels: '{instance="new"}', value: 1 }]

  - name: a pod is gone, and so is its target
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_node_info{job="pods", instance="a3", cluster_id="a", node_id="3"}', values: 1 1 stale }
      - { series: 'up{job="pods", instance="a3"}', values: 1 1 stale }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="node_down"}', values: 0 0 1x3 0x9 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="node_down"}', values: 0x15 }
    promql_expr_test:
      - expr: count by (cluster_id) (ALERTS{alertname="NodeDown", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]
      - { expr: 'ALERTS{alertname="NodeDown", alertstate="firing"}', eval_time: 6m, exp_samples: [] }

  - name: cluster a loses its majority while cluster b has one
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="no_majority"}', values: 0 0 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="no_controller"}', values: 0 0 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="leaderless"}', values: 0 0 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="node_unready"}', values: 0 0 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="no_majority"}', values: 0x22 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="no_controller"}', values: 0x22 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="leaderless"}', values: 0x22 }
    promql_expr_test:
      - expr: count by (cluster_id) (ALERTS{alertname="NoMajority", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]
      - expr: count by (cluster_id) (ALERTS{alertname="NoController", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]
      - expr: count by (cluster_id) (ALERTS{alertname="OfflinePartition", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]
      - { expr: 'ALERTS{alertname="NodeUnready", alertstate="firing"}', eval_time: 20m, exp_samples: [] }

  - name: one node is cut off, and the majority works
    interval: 1m
    input_series:
      - *a1
      - &a3 { series: 'flotilla_node_info{job="pods", instance="a3", cluster_id="a", node_id="3"}', values: 1x70 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="no_majority"}', values: 0x20 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="no_controller"}', values: 0x20 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="leaderless"}', values: 0x20 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="node_down"}', values: 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="a3", kind="no_majority"}', values: 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="a3", kind="no_controller"}', values: 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="a3", kind="leaderless"}', values: 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="a3", kind="node_unready"}', values: 1x20 }
      - { series: 'flotilla_findings{job="pods", instance="a3", kind="node_down"}', values: 2x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="NoMajority", alertstate="firing"}', eval_time: 20m, exp_samples: [] }
      - { expr: 'ALERTS{alertname="NoController", alertstate="firing"}', eval_time: 20m, exp_samples: [] }
      - { expr: 'ALERTS{alertname="OfflinePartition", alertstate="firing"}', eval_time: 20m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="NodeDown", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]
      - expr: count by (cluster_id, instance) (ALERTS{alertname="NodeUnready", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster_id="a", instance="a3"}', value: 1 }]

  - name: a node waits for its founders
    interval: 1m
    input_series:
      - { series: 'flotilla_node_info{job="pods", instance="c1", cluster_id="", node_id="1"}', values: 1x10 }
      - { series: 'flotilla_findings{job="pods", instance="c1", kind="node_unready"}', values: 1x10 }
      - { series: 'flotilla_findings{job="pods", instance="c1", kind="no_majority"}', values: 1x10 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="NodeUnready", alertstate="firing"}', eval_time: 9m, exp_samples: [] }
      - expr: count by (instance) (ALERTS{alertname="NodeUnready", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="c1"}', value: 1 }]
      - { expr: 'ALERTS{alertname="NoMajority", alertstate="firing"}', eval_time: 10m, exp_samples: [] }

  - name: a link is cut, as only one node knows
    interval: 1m
    input_series:
      - *a1
      - &a2 { series: 'flotilla_node_info{job="pods", instance="a2", cluster_id="a", node_id="2"}', values: 1x70 }
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="link_cut"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="link_cut"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="link_cut"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="LinkCut", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="LinkCut", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: the metadata of a node is stale
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="metadata_stale"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="metadata_stale"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="MetadataStale", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="MetadataStale", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a running node has failed
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="node_failed"}', values: 0 0 1x3 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="node_failed"}', values: 0x5 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="NodeFailed", alertstate="firing"}', eval_time: 2m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="NodeFailed", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a node is slow
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="node_slow"}', values: 0 0 1x7 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="node_slow"}', values: 0x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="NodeSlow", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="NodeSlow", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: one rack holds a majority
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="rack_holds_majority"}', values: 0 0 1x32 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="rack_holds_majority"}', values: 0x34 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="RackHoldsMajority", alertstate="firing"}', eval_time: 31m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="RackHoldsMajority", alertstate="firing"})
        eval_time: 32m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: two folders have forked, as only one node knows
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="fork"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="fork"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="fork"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="FolderForked", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="FolderForked", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: replicas are behind, as only one node knows
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="under_replicated"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="under_replicated"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="under_replicated"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="UnderReplicated", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="UnderReplicated", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a disk refuses writes, as only one node knows
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="disk_low"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="disk_low"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="disk_low"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="DiskFull", alertstate="firing"}', eval_time: 2m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="DiskFull", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: topics have too few replicas, which a single node cannot help
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *a3
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="one_replica"}', values: 1x30 0x40 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="two_replicas"}', values: 0x30 1x40 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="one_replica"}', values: 5x70 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="FewReplicas", alertstate="firing"}', eval_time: 59m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="FewReplicas", alertstate="firing"})
        eval_time: 60m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: only the leader of a queue knows that it is at a bound
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="bound_reached"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="bound_reached"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="bound_reached"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="BoundReached", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="BoundReached", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a tenant has reached its disk quota
    interval: 1m
    input_series:
      - *a1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="disk_quota_reached"}', values: 0 0 1x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="DiskQuotaReached", alertstate="firing"}', eval_time: 3m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="DiskQuotaReached", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a limit is nearly reached
    interval: 1m
    input_series:
      - *a1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="limit_near"}', values: 0 0 1x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="LimitNear", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="LimitNear", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a tenant uses more than 80% of its disk quota
    interval: 1m
    input_series:
      - *a1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="disk_quota_low"}', values: 0 0 1x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="DiskQuotaLow", alertstate="firing"}', eval_time: 3m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="DiskQuotaLow", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a migration has no running command
    interval: 1m
    input_series:
      - *a1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="migration_unattended"}', values: 0 0 1x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="MigrationNeedsAttention", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="MigrationNeedsAttention", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: the lag of a copy back is large, stalled or unknown
    interval: 1m
    input_series:
      - *a1
      - { series: 'flotilla_migration_copy_back_lag{job="pods", instance="a1", migration="large"}', values: 900000-1000x6 }
      - { series: 'flotilla_migration_copy_back_lag{job="pods", instance="a1", migration="stalled"}', values: 3x6 }
      - { series: 'flotilla_migration_copy_back_topics{job="pods", instance="a1", migration="unknown"}', values: 1x6 }
      - { series: 'flotilla_migration_copy_back_topics{job="pods", instance="a1", migration="busy"}', values: 1x6 }
      - { series: 'flotilla_migration_copy_back_lag{job="pods", instance="a1", migration="busy"}', values: 50 20 70 30 60 10 40 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="MigrationCopyBackLags", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (migration) (ALERTS{alertname="MigrationCopyBackLags", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{migration="large"}', value: 1 }
          - { labels: '{migration="stalled"}', value: 1 }
          - { labels: '{migration="unknown"}', value: 1 }

  - name: a share group finds its name taken
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="share_group_blocked"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="share_group_blocked"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ShareGroupBlocked", alertstate="firing"}', eval_time: 3m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="ShareGroupBlocked", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a transaction stays open, and an old one within its timeout is no alarm
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_long_transaction_seconds{job="pods", instance="a1", transactional_id="sink", topic="orders"}', values: _ _ 450+60x3 }
      - { series: 'flotilla_oldest_transaction_seconds{job="pods", instance="b1", topic="orders"}', values: 900+60x5 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="LongTransaction", alertstate="firing"}', eval_time: 2m, exp_samples: [] }
      - expr: count by (cluster_id, transactional_id, topic) (ALERTS{alertname="LongTransaction", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a", transactional_id="sink", topic="orders"}', value: 1 }]

  - name: a node keeps standing still
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="node_stalls"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="node_stalls"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="node_stalls"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="NodeStalls", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="NodeStalls", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a clock is wrong, and for a while no majority says which
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="clock_wrong"}', values: 0 0 1 1 0 0 1x5 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="clocks_differ"}', values: 0 0 0 0 1 1 0x5 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="clock_wrong"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ClockWrong", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="ClockWrong", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a founder has not registered
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="founders_missing"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="founders_missing"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="founders_missing"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="FoundersMissing", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="FoundersMissing", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: two nodes advertise one address
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="shared_address"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="shared_address"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="shared_address"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="SharedAddress", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="SharedAddress", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a replica is quarantined
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_quarantined_replicas{job="pods", instance="a1"}', values: 0 0 1 }
      - { series: 'flotilla_quarantined_replicas{job="pods", instance="b1"}', values: 0x2 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="QuarantinedReplica", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="QuarantinedReplica", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a replica stays damaged
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="replica_damaged"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="replica_damaged"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ReplicaDamaged", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="ReplicaDamaged", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a recovery is interrupted
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="recovery_unfinished"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="recovery_unfinished"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="RecoveryUnfinished", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="RecoveryUnfinished", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a clone is rejected
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="duplicate_node"}', values: 0 0 1x3 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="duplicate_node"}', values: 0x5 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="DuplicateNode", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="DuplicateNode", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a copy waits for disk space
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="copy_waiting"}', values: 0 0 1x19 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="copy_waiting"}', values: 0x21 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="CopyWaiting", alertstate="firing"}', eval_time: 16m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="CopyWaiting", alertstate="firing"})
        eval_time: 17m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a repair is blocked
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="repair_blocked"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="repair_blocked"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="RepairBlocked", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="RepairBlocked", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: two replicas differ
    interval: 1m
    input_series:
      - *a1
      - *a2
      - { series: 'flotilla_replicas_differ_at_index{job="pods", instance="a1", group="0", nodes="1,2"}', values: _ _ 41 }
      - { series: 'flotilla_replicas_differ_at_index{job="pods", instance="a2", group="0", nodes="1,2"}', values: _ _ 41 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ReplicasDiffer", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id, group, nodes) (ALERTS{alertname="ReplicasDiffer", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster_id="a", group="0", nodes="1,2"}', value: 1 }]

  - name: a replica has outgrown its snapshot
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_outgrown_replicas{job="pods", instance="a1"}', values: 0 0 1 }
      - { series: 'flotilla_outgrown_replicas{job="pods", instance="b1"}', values: 0x2 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="OutgrownReplica", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="OutgrownReplica", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: an internal check fails
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_broken_invariants{job="pods", instance="a1"}', values: 0 0 1 }
      - { series: 'flotilla_broken_invariants{job="pods", instance="b1"}', values: 0x2 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="BrokenInvariant", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="BrokenInvariant", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: consumers of each kind are behind, and so are a watcher and a queue that never had workers
    interval: 1m
    input_series:
      - *a1
      - { series: 'flotilla_consumer_lag_seconds{job="pods", instance="a1", kind="kafka_group", consumer="g", topic="t"}', values: 301x9 }
      - { series: 'flotilla_consumer_lag_seconds{job="pods", instance="a1", kind="share_group", consumer="s", topic="t"}', values: 301x9 }
      - { series: 'flotilla_consumer_lag_seconds{job="pods", instance="a1", kind="redis_group", consumer="r", topic="t"}', values: 301x9 }
      - { series: 'flotilla_consumer_lag_seconds{job="pods", instance="a1", kind="jetstream_consumer", consumer="j", topic="t"}', values: 300x9 }
      - { series: 'flotilla_consumer_lag_seconds{job="pods", instance="a1", kind="queue", consumer="q", topic="q"}', values: 301x9 }
      # Only the queue's last leader has seen its worker.
      - { series: 'flotilla_consumer_members{job="pods", instance="a2", kind="queue", consumer="q", topic="q"}', values: 1 stale }
      - { series: 'flotilla_consumer_members{job="pods", instance="a1", kind="queue", consumer="q", topic="q"}', values: 0x9 }
      - { series: 'flotilla_consumer_lag_seconds{job="pods", instance="a1", kind="queue", consumer="dead", topic="dead"}', values: 301x9 }
      - { series: 'flotilla_consumer_members{job="pods", instance="a1", kind="queue", consumer="dead", topic="dead"}', values: 0x9 }
      - { series: 'flotilla_cursor_lag_seconds{job="pods", instance="a1", cursor="watcher", topic="KV_b", partition="0"}', values: 301x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="GroupLagSeconds", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (cluster_id, group, cursor, queue) (ALERTS{alertname="GroupLagSeconds", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{cluster_id="a", group="g"}', value: 1 }
          - { labels: '{cluster_id="a", group="s"}', value: 1 }
          - { labels: '{cluster_id="a", cursor="r"}', value: 1 }
          - { labels: '{cluster_id="a", queue="q"}', value: 1 }

  - name: a cursor loses a message, and another lost some long ago
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_cursor_lost_total{job="pods", instance="a1", cursor="c", topic="t", partition="0"}', values: 0x4 1x9 }
      - { series: 'flotilla_cursor_lost_total{job="pods", instance="b1", cursor="c", topic="t", partition="0"}', values: 7x14 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="CursorLostMessages", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (cluster_id, cursor, topic) (ALERTS{alertname="CursorLostMessages", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{cluster_id="a", cursor="c", topic="t"}', value: 1 }]

  - name: a group loses records, and the alert outlasts its next commit
    interval: 1m
    input_series:
      - *a1
      - { series: 'flotilla_consumer_group_lost_records{job="pods", instance="a1", group="g", topic="t"}', values: _ _ 3 stale }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="GroupLostRecords", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id, group, topic) (ALERTS{alertname="GroupLostRecords", alertstate="firing"})
        eval_time: 9m
        exp_samples: [{ labels: '{cluster_id="a", group="g", topic="t"}', value: 1 }]
      - { expr: 'ALERTS{alertname="GroupLostRecords", alertstate="firing"}', eval_time: 14m, exp_samples: [] }

  - name: a message dies, and the alert clears
    interval: 1m
    input_series:
      - *a1
      - { series: 'flotilla_cursor_dead_total{job="pods", instance="a1", cursor="c", topic="t", partition="0"}', values: 7x4 8x15 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="CursorDeadMessages", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (cluster_id, cursor, topic) (ALERTS{alertname="CursorDeadMessages", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{cluster_id="a", cursor="c", topic="t"}', value: 1 }]
      - { expr: 'ALERTS{alertname="CursorDeadMessages", alertstate="firing"}', eval_time: 16m, exp_samples: [] }

  - name: dead letters wait, and others leave in time
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_cursor_dead_letters_waiting{job="pods", instance="a1", cursor="c", topic="t", partition="0"}', values: 1x9 }
      - { series: 'flotilla_cursor_dead_letters_waiting{job="pods", instance="b1", cursor="c", topic="t", partition="0"}', values: 1x3 0x5 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="CursorDeadLettersWait", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (cluster_id, cursor, topic) (ALERTS{alertname="CursorDeadLettersWait", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{cluster_id="a", cursor="c", topic="t"}', value: 1 }]

  - name: a large lag grows, a small one grows and a large one shrinks
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_consumer_group_lag_records{job="pods", instance="a1", group="g", topic="t"}', values: 20000+60x20 }
      - { series: 'flotilla_consumer_group_lag_records{job="pods", instance="a1", group="small", topic="t"}', values: 0+60x20 }
      - { series: 'flotilla_consumer_group_lag_records{job="pods", instance="b1", group="g", topic="t"}', values: 90000-600x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="GroupLagGrowing", alertstate="firing"}', eval_time: 15m, exp_samples: [] }
      - expr: count by (cluster_id, group) (ALERTS{alertname="GroupLagGrowing", alertstate="firing"})
        eval_time: 16m
        exp_samples: [{ labels: '{cluster_id="a", group="g"}', value: 1 }]

  - name: a group has no member, and its namesake has nothing to read
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_consumer_group_members{job="pods", instance="a1", group="g"}', values: 0x20 }
      - { series: 'flotilla_consumer_group_lag_records{job="pods", instance="a1", group="g", topic="t"}', values: 1x20 }
      - { series: 'flotilla_consumer_group_members{job="pods", instance="a1", group="busy"}', values: 1x20 }
      - { series: 'flotilla_consumer_group_lag_records{job="pods", instance="a1", group="busy", topic="t"}', values: 1x20 }
      - { series: 'flotilla_consumer_group_members{job="pods", instance="b1", group="g"}', values: 0x20 }
      - { series: 'flotilla_consumer_group_lag_records{job="pods", instance="b1", group="g", topic="t"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="GroupWithoutMembers", alertstate="firing"}', eval_time: 14m, exp_samples: [] }
      - expr: count by (cluster_id, group) (ALERTS{alertname="GroupWithoutMembers", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{cluster_id="a", group="g"}', value: 1 }]

  - name: a long queue grows, a short one grows and a long one shrinks
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_queue_messages_ready{job="pods", instance="a1", vhost="/", queue="q"}', values: 20000+60x20 }
      - { series: 'flotilla_queue_messages_ready{job="pods", instance="a1", vhost="/", queue="short"}', values: 0+60x20 }
      - { series: 'flotilla_queue_messages_ready{job="pods", instance="b1", vhost="/", queue="q"}', values: 90000-600x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="QueueBacklog", alertstate="firing"}', eval_time: 15m, exp_samples: [] }
      - expr: count by (cluster_id, vhost, queue) (ALERTS{alertname="QueueBacklog", alertstate="firing"})
        eval_time: 16m
        exp_samples: [{ labels: '{cluster_id="a", vhost="/", queue="q"}', value: 1 }]

  - name: a consumer holds a message
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_queue_oldest_unacked_seconds{job="pods", instance="a1", vhost="/", queue="q"}', values: 601x9 }
      - { series: 'flotilla_queue_oldest_unacked_seconds{job="pods", instance="b1", vhost="/", queue="q"}', values: 600x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="QueueOldestUnacked", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (cluster_id, vhost, queue) (ALERTS{alertname="QueueOldestUnacked", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{cluster_id="a", vhost="/", queue="q"}', value: 1 }]

  - name: messages die
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_queue_dead_total{job="pods", instance="a1", vhost="/", queue="q", reason="expired"}', values: 0+90x20 }
      - { series: 'flotilla_queue_dead_total{job="pods", instance="b1", vhost="/", queue="q", reason="expired"}', values: 0+50x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="QueueDeadLetters", alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - expr: count by (cluster_id, vhost, queue, reason) (ALERTS{alertname="QueueDeadLetters", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{cluster_id="a", vhost="/", queue="q", reason="expired"}', value: 1 }]

  - name: messages reach no queue
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_unroutable_total{job="pods", instance="a1"}', values: 0+1x20 }
      - { series: 'flotilla_unroutable_total{job="pods", instance="b1"}', values: 9x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="MessagesUnroutable", alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="MessagesUnroutable", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: a disk fills within a day, and another within two
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_disk_free_bytes{job="pods", instance="a1"}', values: 100e9-100e6x40 }
      - { series: 'flotilla_disk_free_bytes{job="pods", instance="b1"}', values: 100e9-35e6x40 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="DiskFullSoon", alertstate="firing"}', eval_time: 30m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="DiskFullSoon", alertstate="firing"})
        eval_time: 31m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: a disk is nearly full
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_disk_free_bytes{job="pods", instance="a1"}', values: 2147483647x9 }
      - { series: 'flotilla_disk_free_bytes{job="pods", instance="b1"}', values: 2147483648x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="DiskLow", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="DiskLow", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: one fsync never returns, and another disk is only slow
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_write_running_seconds{job="pods", instance="a1"}', values: 0+60x5 }
      - { series: 'flotilla_write_running_seconds{job="pods", instance="b1"}', values: 2x5 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="FsyncStuck", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="FsyncStuck", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: one fsync in fifty is slow, and one in two hundred
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_fsync_seconds_bucket{job="pods", instance="a1", le="0.1"}', values: 0+980x20 }
      - { series: 'flotilla_fsync_seconds_bucket{job="pods", instance="a1", le="0.2"}', values: 0+1000x20 }
      - { series: 'flotilla_fsync_seconds_bucket{job="pods", instance="a1", le="+Inf"}', values: 0+1000x20 }
      - { series: 'flotilla_fsync_seconds_bucket{job="pods", instance="b1", le="0.1"}', values: 0+995x20 }
      - { series: 'flotilla_fsync_seconds_bucket{job="pods", instance="b1", le="0.2"}', values: 0+1000x20 }
      - { series: 'flotilla_fsync_seconds_bucket{job="pods", instance="b1", le="+Inf"}', values: 0+1000x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="FsyncSlow", alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="FsyncSlow", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: one commit in fifty is slow, and one in two hundred
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_commit_seconds_bucket{job="pods", instance="a1", le="1"}', values: 0+980x20 }
      - { series: 'flotilla_commit_seconds_bucket{job="pods", instance="a1", le="2"}', values: 0+1000x20 }
      - { series: 'flotilla_commit_seconds_bucket{job="pods", instance="a1", le="+Inf"}', values: 0+1000x20 }
      - { series: 'flotilla_commit_seconds_bucket{job="pods", instance="b1", le="1"}', values: 0+995x20 }
      - { series: 'flotilla_commit_seconds_bucket{job="pods", instance="b1", le="2"}', values: 0+1000x20 }
      - { series: 'flotilla_commit_seconds_bucket{job="pods", instance="b1", le="+Inf"}', values: 0+1000x20 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="CommitSlow", alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="CommitSlow", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: leaders change all the time
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_raft_elections_total{job="pods", instance="a1"}', values: 0+90x30 }
      - { series: 'flotilla_raft_elections_total{job="pods", instance="b1"}', values: 0+50x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ElectionChurn", alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="ElectionChurn", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: connections are refused
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_connections_refused_total{job="pods", instance="a1", listener="kafka"}', values: 0+1x9 }
      - { series: 'flotilla_connections_refused_total{job="pods", instance="b1", listener="kafka"}', values: 9x9 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ConnectionsRefused", alertstate="firing"}', eval_time: 5m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="ConnectionsRefused", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]

  - name: a certificate and a CA end, and another certificate is renewed in time
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_certificate_days_left{job="pods", instance="a1", certificate="node"}', values: 21x14 20x15 }
      - { series: 'flotilla_certificate_days_left{job="pods", instance="a1", certificate="ca"}', values: 21x14 0x7 -1x7 }
      - { series: 'flotilla_certificate_days_left{job="pods", instance="b1", certificate="node"}', values: 30x14 89x15 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="CertificateEndsSoon", alertstate="firing"}', eval_time: 24m, exp_samples: [] }
      - expr: count by (cluster_id, instance, certificate) (ALERTS{alertname="CertificateEndsSoon", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{cluster_id="a", instance="a1", certificate="node"}', value: 1 }
          - { labels: '{cluster_id="a", instance="a1", certificate="ca"}', value: 1 }

  - name: one node shows a certificate that has expired
    interval: 1m
    input_series:
      - *a1
      - *a2
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="certificate_invalid"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="certificate_invalid"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="certificate_invalid"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="CertificateInvalid", alertstate="firing"}', eval_time: 2m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="CertificateInvalid", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a node is short of memory
    interval: 1m
    input_series:
      - { series: 'flotilla:findings{cluster_id="a", instance="a1", kind="memory_short"}', values: 1x6 }
      - { series: 'flotilla:findings{cluster_id="b", instance="b1", kind="memory_short"}', values: 0x6 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="MemoryShort", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="MemoryShort", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a node cannot fetch the keys of an issuer
    interval: 1m
    input_series:
      - { series: 'flotilla:findings{cluster_id="a", instance="a1", kind="issuer_unreachable"}', values: 1x6 }
      - { series: 'flotilla:findings{cluster_id="b", instance="b1", kind="issuer_unreachable"}', values: 0x6 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="IssuerUnreachable", alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="IssuerUnreachable", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: the only archiver dies, and takes the age with it
    interval: 1m
    input_series:
      - *a2
      - *b1
      - { series: 'flotilla_node_info{job="pods", instance="a1", cluster_id="a", node_id="1"}', values: 1 1 stale }
      - { series: 'flotilla_archive_age_seconds{job="pods", instance="a1"}', values: 9 9 stale }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="archive_stale"}', values: 0 0 stale }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="archive_stale"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="archive_stale"}', values: 0x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ArchiveStale", alertstate="firing"}', eval_time: 6m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="ArchiveStale", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: a node that is cut off hears no archiver
    interval: 1m
    input_series:
      - *a1
      - *a2
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="archive_stale"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="archive_stale"}', values: 1x11 }
      - { series: 'flotilla_findings{job="pods", instance="a2", kind="no_majority"}', values: 1x11 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ArchiveStale", alertstate="firing"}', eval_time: 10m, exp_samples: [] }

  - name: an archive is damaged, and its nodes differ in their keys
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="archive_damaged"}', values: 0 0 1x9 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="archive_damaged"}', values: 0x11 }
      - { series: 'flotilla_findings{job="pods", instance="a1", kind="archive_at_risk"}', values: 2x31 }
      - { series: 'flotilla_findings{job="pods", instance="b1", kind="archive_at_risk"}', values: 0x31 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ArchiveDamaged", alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="ArchiveDamaged", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]
      - { expr: 'ALERTS{alertname="ArchiveAtRisk", alertstate="firing"}', eval_time: 29m, exp_samples: [] }
      - expr: count by (cluster_id) (ALERTS{alertname="ArchiveAtRisk", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{cluster_id="a"}', value: 1 }]

  - name: actors fail again and again
    interval: 1m
    input_series:
      - *a1
      - *b1
      - { series: 'flotilla_actor_restarts_total{job="pods", instance="a1"}', values: 0+1x20 }
      - { series: 'flotilla_actor_restarts_total{job="pods", instance="b1"}', values: 0x5 1x15 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="ActorsRestart", alertstate="firing"}', eval_time: 3m, exp_samples: [] }
      - expr: count by (cluster_id, instance) (ALERTS{alertname="ActorsRestart", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{cluster_id="a", instance="a1"}', value: 1 }]
