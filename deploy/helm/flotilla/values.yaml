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

# Further settings, nested or with dots, for example { runtime: { workers: 4 }, storage.block_cache_bytes: 1 GiB }.
settings: {}

# Names of the admin port beside those of the Services and pods, for example that of an Ingress.
adminHosts: []

# How long a pod that is told to stop waits until the cluster can spare it. Afterwards it stops anyway. 0: no wait.
stopWaitSeconds: 1800

# An upgrade cannot change these for existing volumes; its notes say what to do.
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
