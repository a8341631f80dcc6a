# The chapter "Kubernetes and Helm" of the manual (src/guide/kubernetes.md) explains these values.
# Those marked as fixed cannot change after the installation.

# single: one node. group: a primary and its replicas, with automatic failover. cluster: several
# shards. Fixed.
mode: group

# Only for the mode group.
group:
  nodes: 3
  # The name that Sentinel clients ask for. Fixed.
  masterName: mymaster

# Only for the mode cluster.
cluster:
  shards: 3
  # Fixed. With fewer than 2, durable must be false.
  replicasPerShard: 2

# Acknowledges a write only after a majority of its shard has fsynced it. With false, replication is
# asynchronous and the AOF is fsynced once a second, which is faster but can lose writes in a crash.
durable: true

# Further directives, such as `maxmemory-policy: allkeys-lru`. They are not kept secret.
# rename-command takes a map, such as {KEYS: ""}. With persistent storage, appendonly is fixed.
config: {}

image:
  repository: redis-rust
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

auth:
  # Whether clients need a password. The nodes always authenticate each other.
  enabled: true
  # These three are generated once if they are empty.
  password: ""
  clusterSecret: ""
  metricsPassword: ""
  # These two are accepted as well, so that you can change the others without downtime.
  previousPassword: ""
  alternateClusterSecret: ""
  # A Secret of your own that replaces the five values above, and the keys that it uses for them.
  existingSecret: ""
  existingSecretKeys:
    password: password
    clusterSecret: cluster-secret
    metricsPassword: metrics-password
    previousPassword: ""
    alternateClusterSecret: ""
  # ACL users, such as `shop: {rules: "~shop:* +@all -@admin", secret: shop, key: password}`.
  users: {}

tls:
  # Encrypts all ports, and the traffic between the nodes. Fixed, except for a single node.
  enabled: false
  # A Secret with the keys tls.crt, tls.key and ca.crt.
  existingSecret: ""
  certManager:
    # An issuer that provides ca.crt, such as {kind: ClusterIssuer, name: internal}.
    issuerRef: {}
    extraDnsNames: []
  requireClientCertificates: false

# Fixed, but the manual shows how to enlarge the volumes.
storage:
  # With false, a node loses its data with its pod, and durable must be false.
  persistent: true
  # Leave room for about three times the memory limit, and for changeFeedSize.
  size: 8Gi
  # Empty means the default storage class.
  className: ""

# For each node. maxmemory is 80% of the memory limit.
resources:
  # Without a CPU request, a pod gets almost no CPU time on a busy machine.
  requests: {cpu: 100m}
  limits: {memory: 1Gi}

placement:
  # Pods always spread over machines. This also spreads them over topology.kubernetes.io/zone.
  spreadOverZones: false
  # What the nodes of one shard should not share: machine or zone. With zone, Kubernetes must copy
  # the label topology.kubernetes.io/zone to the pods (PodTopologyLabelsAdmission).
  failureDomain: machine
  # Leaves a pod pending rather than spreading unevenly over the failure domains.
  required: false
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# A single node gets no budget, because it cannot stay available during a drain.
podDisruptionBudget:
  enabled: true
  # A higher number lets a drain take a shard's quorum.
  maxUnavailable: 1

service:
  # Clients outside Kubernetes also need an ipBlock in networkPolicy.clients.
  type: ClusterIP
  annotations: {}

networkPolicy:
  enabled: true
  # Who may connect to the client ports. The HTTP port is open to all pods if auth is enabled.
  clients:
    - podSelector: {}
    - namespaceSelector:
        matchLabels: {redis-client: "true"}

# The first two need the Prometheus operator, which selects objects by their labels.
metrics:
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  # A ConfigMap for Grafana's sidecar. One dashboard shows all releases.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}

# How much log each node retains for the change feed, such as 1gb. An archive needs it, and so do
# both a standby and its source.
changeFeedSize: ""

# Backups, archives and restores each use either `url` (s3://BUCKET/PREFIX) with a Secret of AWS_*
# variables, or a PersistentVolumeClaim of your own, which outlives the release.
backup:
  enabled: false
  schedule: "17 3 * * *"
  keep: 7
  url: ""
  s3Secret: ""
  claim: ""

# Continuous backup, for point-in-time recovery.
archive:
  enabled: false
  # The number of daily generations.
  keep: 8
  url: ""
  s3Secret: ""
  claim: ""

# Suspends backups and the archiver, and prepares a job that you start with:
#   kubectl create job restore --from cronjob/RELEASE-restore
restore:
  enabled: false
  url: ""
  s3Secret: ""
  claim: ""
  # The directory of one backup within the URL or the claim. Empty for an archive.
  directory: ""
  # Options of `redis-cli --cluster restore`, such as [--cluster-at, "2027-01-05T09:30:00Z"].
  options: []

# Makes a new release a read-only copy of another deployment.
standby:
  enabled: false
  followers: 2
  source:
    # HOST:PORT
    address: ""
    user: ""
    # The Secret and key with the source's password, if it has one.
    passwordSecret: ""
    passwordKey: password
    # A Secret with the source's ca.crt. Setting it enables TLS.
    tlsSecret: ""
    # Whether to present the tls.crt and tls.key of that Secret.
    clientCertificate: false

scaleIn:
  # How long an upgrade waits for data to move. Give helm a longer --timeout than this.
  timeoutSeconds: 280

# For the pods that back up, archive, restore, follow or scale in.
tools:
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    # They hold a few copies of the largest value or transaction in memory.
    limits: {memory: 2Gi}

# The prefix of all object names. The default is the name of the release. Fixed.
fullnameOverride: ""
clusterDomain: cluster.local
podAnnotations: {}
podLabels: {}
# A shutdown can wait 60 seconds for readers of the change feed before it saves.
terminationGracePeriodSeconds: 120

# These comply with the restricted Pod Security level.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
