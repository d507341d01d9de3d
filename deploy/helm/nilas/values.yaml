# Several nodes form a cluster, of up to 64; see cluster.enabled.
replicas: 2

image:
  # Build the Dockerfile and push it to your registry.
  repository: nilas
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Required. A Secret with the keys credentials.toml and admin-token, mounted at /etc/nilas/secrets.
# Name further keys of it in `config`, e.g. origin.secret_key_file: /etc/nilas/secrets/origin-secret-key.
existingSecret: ""

# nilas.toml (docs/CONFIGURATION.md); a list is a [[section]]. The chart sets the addresses, the drain
# times and the paths of its volumes. The Service also gets the ports of catalog.proxy_listen and block.listen (NBD).
config:
  server:
    # Unless you set `shards`, there is one for each core of resources.requests.cpu.
    # Turn it on with the kubelet's static CPU policy.
    pin: false
  origin:
    # Set `region` on AWS, and `endpoint` for another store.
    kind: s3
  # Unless you set `data_bytes`, it is 57% of resources.limits.memory, or 4GiB without a limit.
  cache: {}
  disk:
    data_bytes: 85GiB
    metadata_bytes: 4GiB
  log:
    level: info
    format: json

drain:
  # How long a terminating pod still accepts connections while its endpoint is being removed.
  delaySeconds: 10
  timeoutSeconds: 30
  # With config.write_back: how long a terminating pod may take to upload or hand over its store.
  storeSeconds: 300

cluster:
  # Whether the pods form a cluster (docs/CLUSTER.md). Optional settings such as warm_window go into config.cluster.
  # auto: with more than one replica, or with cluster.existingSecret. true: always.
  # false: independent caches, which may serve a table's file after it was deleted through another pod.
  enabled: auto
  # A Secret with the key cluster-secret; it may be existingSecret. "": `helm install` generates one, and upgrades keep
  # it. `helm template`, which Argo CD uses, cannot do that, and needs this value.
  existingSecret: ""
  # The label of the hosts that names their zone or rack. An init container reads it, which needs a ClusterRole.
  # "": the pod's own label topology.kubernetes.io/zone, which Kubernetes sets from version 1.35.
  zoneLabel: ""
  # With config.write_back: how long a new pod stays unready while redundancy is incomplete. Rolling updates and
  # evictions wait for it.
  redundancyWaitSeconds: 120
  networkPolicy:
    # Opens the peer port to the members only, and the other ports to `clients`.
    enabled: true
    # A NetworkPolicy `from` list; empty means anywhere. Policies add up, so set it if another one
    # restricts who may reach these pods.
    clients: []

query:
  # SQL (docs/QUERY.md), in pods of its own. Needs config.catalog, and an image built with --build-arg QUERY=1.
  # Its settings go into config.query.
  enabled: false
  replicas: 1
  resources:
    requests:
      cpu: 2
      memory: 4Gi
    limits:
      # More than config.query.memory_bytes (2 GiB) and the caches (512 MiB).
      memory: 4Gi
  service:
    type: ClusterIP
    port: 9003
    annotations: {}
  # In addition to `env`. With TLS from a private CA, set AWS_CA_BUNDLE, e.g. to /etc/nilas/tls/ca.crt.
  env: []
  nodeSelector: {}
  tolerations: []

platform:
  # The built-in catalog, workers, containers and databases. Needs an image built with --build-arg PLATFORM=1.
  # Its settings go into config.platform; see docs/services/kubernetes.md.
  # config.platform.maintenance is recommended, and off unless set, since the bucket may hold an older lake.
  enabled: false
  # At most 1 with config.platform.postgres_file.
  replicas: 1
  # A Secret whose keys are the secrets that workers may name. It should not be existingSecret.
  workerSecret: ""
  # A Secret of the type kubernetes.io/dockerconfigjson, with which `nilas deploy` looks up images in private registries.
  # Default: the first of image.pullSecrets.
  registrySecret: ""
  networkPolicy:
    # Only the platform may connect to the Pods that it starts. They may reach Nilas and DNS, and with a `hosts`
    # grant all public addresses.
    enabled: true
    # A NetworkPolicy `to` list that such a grant also opens, e.g. [{ipBlock: {cidr: 10.1.2.0/24}}].
    privateHosts: []
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
    limits:
      # Work with the placement `local` runs within this limit.
      memory: 4Gi
  service:
    type: ClusterIP
    # Containers are on 9005 and databases on 9006.
    port: 9004
    annotations: {}
  # As in `query`.
  env: []
  nodeSelector: {}
  tolerations: []

tls:
  # A kubernetes.io/tls Secret. With it, the S3 port and the admin port accept only TLS.
  existingSecret: ""

persistence:
  # false: memory only, and config.disk is ignored.
  enabled: true
  # claim: a claim for each pod, which keeps the cache across updates, and ties the pod to its host.
  # ephemeral: a claim that is deleted with its pod, so that the next pod may start on any host.
  # emptyDir: the kubelet's own disk, for hosts that keep it on their instance store. It needs no storage class.
  # The last two start empty in every new pod, and are refused with config.write_back.
  type: claim
  # A class of local NVMe volumes with volumeBindingMode WaitForFirstConsumer. "": the default class.
  storageClass: local-nvme
  # More than the sum of the budgets in config.disk.
  size: 100Gi

# The shards and the memory budgets follow these. To use a whole host, request what it can allocate.
resources:
  requests:
    cpu: 2
    memory: 7Gi
  limits:
    # The node refuses to start if its budgets exceed this.
    memory: 7Gi

# Where RuntimeDefault denies io_uring, the node uses epoll. For io_uring, copy deploy/seccomp.json to
# /var/lib/kubelet/seccomp/nilas.json on each host and set {type: Localhost, localhostProfile: nilas.json}.
seccompProfile:
  type: RuntimeDefault

service:
  type: ClusterIP
  port: 9000
  # ClientIP keeps a client on one replica, which NBD and independent caches need.
  # Otherwise, None spreads a client's connections over the pods.
  sessionAffinity: ClientIP
  # Sends a client to the pods of its own zone, if one of them is ready.
  preferSameZone: true
  annotations: {}

serviceAccount:
  # For workload identity, e.g. eks.amazonaws.com/role-arn.
  annotations: {}

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  interval: 30s
  labels: {}
  # With TLS: serverName, and ca for a private CA.
  tlsConfig: {}

env: []
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
