# Pod N is node N + 1. After adding nodes, run `flotilla rebalance apply`; before removing one, `flotilla node decommission`.
replicas: 3

image:
  # Where you pushed the result of `make image`.
  repository: localhost/flotilla
  # Empty: the chart's version.
  tag: ""
  # For example [{ name: registry }].
  pullSecrets: []

# An existing Secret with the keys cluster.secret and, for RabbitMQ's clients, amqp.users (name:password,...). Empty: the release's name.
secret: ""

# Further settings, for example { runtime.workers: 4, storage.block_cache_bytes: 1 GiB }.
settings: {}

storage:
  size: 20Gi
  # Empty: the default class.
  className: ""

resources:
  requests: { cpu: 500m, memory: 1Gi }

# One pod per machine. Turn it off only for trials: two pods on one machine fail together.
antiAffinity: true
nodeSelector: {}
tolerations: []

# Who may connect, as peers of a NetworkPolicy: by default the pods of this namespace. Add your Prometheus. Empty: anyone.
clients:
  - podSelector: {}

clusterDomain: cluster.local
