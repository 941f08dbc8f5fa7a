# All values of the chart, with their defaults. The chart refuses values that values.schema.json does not name.

image:
  repository: tresor
  # An empty tag means the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name that people see for the cluster. The chart uses it when it founds the cluster; a later change here has no effect.
clusterName: tresor
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# log is off, error, warn, info, debug, trace or a filter. logFormat is human or json.
log: info
logFormat: json

# These apply to the pods of coordinators, workers and the console. extraEnv has entries of `env`, such as a proxy.
extraEnv: []
podAnnotations: {}
priorityClassName: ""

coordinators:
  # A cluster of 3 survives the loss of one coordinator, a cluster of 5 the loss of two. If you raise the number, the new ones join.
  # Before you lower it, run `tresor coordinator remove` for those that go.
  replicas: 3
  # The first coordinator founds the cluster if its volume is empty and no Secret has the cluster's authority. Set this to false if you
  # found the cluster by hand, for instance with `tresor cluster restore`.
  found: true
  # The time zone of policies that name none, until `tresor cluster zone` sets one.
  zone: UTC
  # With true, the metrics have series for each item. The dashboard "one item" needs them.
  itemMetrics: false
  storage:
    # Kubernetes refuses an upgrade that changes this. docs/getting-started/install.md says how to enlarge the volumes.
    size: 10Gi
    # An empty name means the default class of Kubernetes. Choose a class with a fast fsync: every change waits for it.
    className: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 2Gi}
  # If a node fails, all coordinators on it fail. So Kubernetes puts each on a node of its own.
  antiAffinity: required
  nodeSelector: {}
  tolerations: []
  # This Service makes the cluster reachable from outside. One is enough, because any coordinator answers.
  service:
    type: ClusterIP
    annotations: {}

joinTokens:
  # A new worker needs a valid token. `valid` says how long a token lasts, and `schedule` when the chart makes the next one.
  valid: 5d
  schedule: "17 3 * * *"
  # This many workers may join with one token.
  workers: 1000

workers:
  # DaemonSet: a worker runs on every selected node and backs up the node's disks.
  # StatefulSet: `replicas` workers back up mounted disks, or only answer for the index.
  # None: the workers run elsewhere.
  kind: DaemonSet
  image:
    # An empty tag means that of the coordinators. Upgrade in two steps: first with the old version here, then with an empty tag.
    tag: ""
  # The number of workers of a StatefulSet.
  replicas: 2
  # `permits` is the number of jobs that a worker runs at a time. `region` says where the workers are.
  permits: 1
  region: ""
  # `tresor item protect --worker-label` chooses workers by these labels.
  labels: {}
  # More options for `tresor worker start`.
  options: []
  # The workers' config.toml, which says how to reach the stores. It names secrets as files: the chart mounts storeSecret at
  # /run/tresor-stores.
  config: ""
  #  [stores."s3://backups"]
  #  endpoint = "https://s3.example.org"
  #  access_key_id = "…"
  #  secret_access_key_file = "/run/tresor-stores/s3"
  # The name of an existing Secret with the credentials of the stores.
  storeSecret: ""
  # Workers back up disks in these folders of the nodes. They can only read them.
  hostPaths: []
  #  - /var/lib/libvirt/images
  # Restores may write into these folders of the nodes, and backups read them, too. A folder may also be in hostPaths. Without any, a
  # restore can write only into the worker's own folder.
  restorePaths: []
  # The worker runs as user 10001 with the groups in supplementalGroups. But the disks of guests often belong to root or to the
  # hypervisor's user. With true, the worker can read every file in these folders, and write in restorePaths wherever root could.
  readAnyFile: false
  supplementalGroups: []
  # More volumes, such as an NFS store, as entries of `volumes` and `volumeMounts`.
  extraVolumes: []
  extraVolumeMounts: []
  # An existing ServiceAccount, for a cloud's workload identity.
  serviceAccountName: ""
  # A worker of a DaemonSet keeps its identity and its share of the index in this folder of the node.
  hostData: /var/lib/tresor-worker
  # The volume of each worker of a StatefulSet.
  storage:
    size: 50Gi
    className: ""
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []
  # A worker ends within twenty seconds, and gives uploads that are under way five seconds to finish. Drain it first if its jobs shall end.
  terminationGracePeriodSeconds: 60

console:
  # The web console for people, with docs/operations/console.md. 0 means none, and 2 that one may fail.
  replicas: 0
  # The name of an existing Secret of the type kubernetes.io/tls. Without it the console speaks HTTP, so something in front of it must speak
  # HTTPS to browsers, such as the Ingress below.
  tlsSecret: ""
  service:
    type: ClusterIP
    annotations: {}
  # With a host, the chart makes an Ingress. Its certificate is in tlsSecret. An empty one means a Secret that cert-manager makes.
  ingress:
    host: ""
    className: ""
    tlsSecret: ""
    annotations: {}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  nodeSelector: {}
  tolerations: []

networkPolicy:
  enabled: true
  # These clients may also reach coordinators on port 7420: people, and workers outside of this release. Write them as entries of `from`.
  # Other pods of this namespace may not.
  clients: []
  #  - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ops}}
  #  - ipBlock: {cidr: 192.0.2.0/24}
  # Only these clients may reach the console, such as your Ingress controller. A console without tlsSecret trusts their X-Forwarded-For.
  # An empty list allows all.
  console: []
  # These clients may read metrics. Write them as entries of `from`.
  metrics:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}

monitoring:
  # These two need the custom resources of the Prometheus operator.
  serviceMonitor: false
  prometheusRule: false
  # The address under which you publish the directory `docs`, such as https://wiki.example/tresor/docs. The alerts link to their runbooks there.
  docsUrl: ""
  # With true, the chart makes a ConfigMap with the dashboards, which Grafana's sidecar finds.
  dashboards: false
  interval: 30s
  # Your Prometheus finds the monitors and rules by these labels.
  labels: {}
