# Pod N is node N + 1. After adding nodes, run `flotilla rebalance apply`; before removing one, `flotilla node decommission`.
replicas: 3

image:
  # Where you pushed the result of `make image`.
  repository: localhost/flotilla
  # Empty: the chart's version.
  tag: ""
  # For example [{ name: registry }].
  pullSecrets: []

# An existing Secret with the key cluster.secret. Empty: the release's name. Optional keys: amqp.users (name:password,...) for
# RabbitMQ's clients, admin.token for automation, and cluster.secret_accepted while the secret changes.
secret: ""

# true: the nodes require TLS and logins, and a new cluster has a CA and refuses what no rule allows: see docs/permissions.md.
# false: the cluster is open until you close it: see docs/security.md. Close an existing one before you set this.
secure: false

redis:
  # Serves clients of Redis Streams on port 6379: see docs/redis.md.
  enabled: false

nats:
  # Serves clients of NATS and JetStream on port 4222: see docs/nats.md.
  enabled: false

external:
  # Serves Kafka's clients outside Kubernetes: each pod gets a Service, and a listener that advertises the pod's host below.
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # The names or IPv4 addresses that clients dial. Set one of the two: the hosts of pod 0, 1, 2 and so on,
  hosts: []
  # or a pattern, for example "kafka-{ordinal}.example.com". With NodePort, pods may share a host.
  hostPattern: ""
  # The port of every load balancer, or the node port of pod 0, to which pod N adds N. Empty: 9092, or node port 30000.
  # By default, Kubernetes allows node ports from 30000 to 32767.
  port: ""
  # Of each Service. In their values, {ordinal} and {host} stand for those of the pod.
  annotations: {}
  # The networks that a load balancer admits, for example [203.0.113.0/24]. Empty: all.
  sourceRanges: []
  # true: exposes the nodes although `secure` is false. Whoever reaches an open cluster can read, write and delete everything.
  insecure: false

metrics:
  # Serves /metrics without TLS and login, whatever the cluster requires. A scraper that follows the pods' annotations needs that.
  public: false

tls:
  # An existing Secret with tls.crt and tls.key, mounted at /etc/flotilla/tls. Empty: the cluster's CA signs the certificates.
  secretName: ""
  # Names in the certificates of the cluster's CA beside those of the Services and pods, for example that of a load balancer.
  names: []

archive:
  # Where `flotilla archive on` keeps its copy of the cluster: s3://BUCKET/PREFIX. See docs/install.md.
  to: ""
  # For example https://s3.example.com. Empty: Amazon's.
  endpoint: ""
  region: ""
  # An existing Secret, mounted at /etc/flotilla/archive. Its `key` encrypts the archive: keep a copy outside this cluster.
  # Its `credentials` has the form of ~/.aws/credentials.
  secretName: ""
  # true: the nodes use the cloud's role of their service account or machine, and the Secret needs no `credentials`.
  role: false

# An existing ServiceAccount for the pods, such as one that is bound to a role. Empty: the namespace's default.
serviceAccountName: ""

# Further settings, nested or with dots, for example { runtime: { workers: 4 }, storage.block_cache_bytes: 1 GiB }.
# They become arguments, which others can see: put secrets into the Secret.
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

# A node's rack, across which replicas are spread. Set one of the two, or neither.
# The label of the pod that holds its rack, for example topology.kubernetes.io/zone where Kubernetes copies that to pods.
rackLabel: ""
# Or the racks of pod 0, 1, 2 and so on, in turns, for example [a, b, c]. This moves no pod: name where their volumes are.
racks: []

# Who may connect, as peers of a NetworkPolicy: by default the pods of this namespace. Add your Prometheus. Empty: anyone.
clients:
  - podSelector: {}

clusterDomain: cluster.local
