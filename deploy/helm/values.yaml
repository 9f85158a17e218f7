# The guide is docs/how-to/kubernetes.md. Every `config` takes the keys of docs/reference/configuration.md.
# Values are visible in pod specs and ConfigMaps. Pass passwords with `extraEnv` or `node.configSecret`.

image:
  # No public image exists. Push your own, or load it into each node under this name.
  repository: localhost/d7y
  # The smaller image for the nodes' pods. It opens a new node sooner. Default: `repository`.
  nodeRepository: ""
  # Default: the chart's appVersion. `TAG@sha256:DIGEST` pins the image.
  tag: ""
  # The tag of `nodeRepository`, for its own digest. Default: `tag`.
  nodeTag: ""
  pullPolicy: IfNotPresent
  # Names of image pull secrets in the release's namespace.
  pullSecrets: []

# `host` installs the peer and the snapshotter on each node, and containers start lazily.
# `mirror` runs only the peer, in a pod, and containerd pulls whole images through it.
mode: host

# The smallest installation: only the nodes, which find each other and schedule among themselves (docs/explanation/modes.md).
# There is no manager, scheduler or seed, and so no console, preheat or warm-up. Every node holds the cluster's secret.
# Neither value can change in an upgrade.
gossip:
  enabled: false
  # Required. `members`: the registry is read once and pods start lazily, but one compromised node can make all nodes run any content.
  # `listed`: nodes do not trust each other's layers, so each node downloads them in full.
  layerTrust: ""

# A Secret with cluster.secret, index.key, secrets.key and root-password. If empty, a Job generates the Secret `d7y` once.
existingSecret: ""

# Only for rendered manifests and Argo CD, in host mode: adds the Job `d7y-uninstall`, which removes d7y from the nodes.
# Wait for that Job before you delete the other objects.
uninstall: false

# The `origin` section of the manager, the seeds and the nodes' peers: registries, mirrors and proxies.
# A file named here must exist on every node, and in the manager's and the seeds' pods (see `extraVolumes`).
# Otherwise those pods do not start.
origin: {}

# Names of kubernetes.io/dockerconfigjson Secrets in the release's namespace, for the warm-up list, `follow`, waiting pods, schedules and other preheats.
# Only the manager mounts them. The author of any pod can have a seed cache what they can read. See docs/how-to/registries.md.
pullSecrets: []

# Up to 32 repositories, tag patterns or tags. The manager polls them, and a seed gets each new release (docs/reference/preheat.md).
# With a nodeSelector, those nodes get the newest release too: [{image: "registry.example/trainer:v*", nodeSelector: {pool: gpu}}]
follow: []

# Labels for the chart's objects and pods. They are in no selector.
commonLabels: {}

# PEM certificates of the registries' CAs, which the manager and the seeds trust besides the public ones: `--set-file registryCA=ca.pem`.
# Pods need none, because nodes use containerd's settings and supply the seeds. Preheats need it.
registryCA: ""

# An upgrade cannot simply change these values or a `volumeSize`; see the guide.
persistence:
  # `auto` gives the manager and the seeds volumes. Without a StorageClass, `helm install` fails unless the manager has a database server.
  enabled: auto
  # Default: the cluster's default StorageClass. In a cloud, that often moves only 125 MB/s.
  storageClass: ""

manager:
  # More than one needs `database.existingSecret`.
  replicas: 1
  database:
    # A Secret that holds a PostgreSQL or MySQL URL under `key`. If empty, the manager uses SQLite on its volume.
    existingSecret: ""
    key: url
  # A kubernetes.io/tls Secret for the console and the REST API. If empty, the cluster's own authority signs the certificate.
  tlsSecret: ""
  # Other types than ClusterIP also expose port 65003, which hosts use to join.
  service: {type: ClusterIP, annotations: {}}
  # Serves the console and the REST API at https://HOST/. Some controllers need more settings (docs/reference/chart.md).
  ingress:
    enabled: false
    className: ""
    host: ""
    # If empty, the controller uses its default certificate.
    tlsSecret: ""
    annotations: {}
  volumeSize: 2Gi
  pendingPods:
    # A seed fetches the images and public models of pods that wait for a node. The manager may then read the pods of all namespaces.
    enabled: true
    # Also use the logins in the manager's database for these images. The author of any pod can then have a seed cache what those logins can read.
    storedLogins: false
  config: {}
  # The chart's Jobs get the same limits.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccount: {annotations: {}}
  podAnnotations: {}
  podLabels: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  # Default: replicas prefer different nodes.
  affinity: {}

scheduler:
  # Schedulers share the tasks and replace each other. At most 8.
  replicas: 2
  config: {}
  # The memory is enough for about 2,500 nodes (docs/how-to/sizing.md).
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccount: {annotations: {}}
  podAnnotations: {}
  podLabels: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}

# With gossip.enabled, no seed runs: this section is ignored, and more than 1 replica is an error.
seed:
  # docs/how-to/sizing.md explains the replicas, the volume and the resources.
  replicas: 1
  # The cache uses 90 % of the volume, unless `config` sets store.limit.
  # Layers take about three times their size in the registry.
  # Without persistence, the cache is on the node's disk and is limited to 10 GiB unless `config` sets store.limit.
  # Data that has left the page cache is served at the volume's rate. For models, choose a `persistence.storageClass`
  # that is as fast as the link, or put store.directory on a local NVMe with `extraVolumes`.
  volumeSize: 50Gi
  config: {}
  # New data waits for a slow disk in a buffer of up to an eighth of the memory limit, or else of the node's memory,
  # and at most 4 GiB. The request leaves that out. For models on a slow disk, request several GiB.
  # New layers may also wait in half of the memory that is free, and give it back when other programs need it.
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccount: {annotations: {}}
  podAnnotations: {}
  podLabels: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}

node:
  # The number of nodes that may be installed, upgraded or uninstalled at the same time.
  parallel: 3
  # Also run on the nodes of Kubernetes' control plane. A cluster with one node needs this.
  controlPlane: false
  # The settings of each node's peer and snapshotter.
  # In host mode, a new node keeps their data on the file system of containerd's root. To use a local NVMe:
  #   peer: {store: {directory: /mnt/nvme/d7y/peer}}
  #   snapshotter: {rootDirectory: /mnt/nvme/d7y/snapshotter}
  # A change moves the peer's data in the upgrade, and the snapshotter's at the node's next boot (docs/how-to/install.md).
  peer: {}
  # Kata Containers get lazy images by virtio-fs without a setting. To give a runtime disks instead (docs/how-to/kata.md):
  #   snapshotter: {vm: {runtimes: [{name: io.containerd.kata-qemu-runtime-rs.v2, rootfs: disk}]}}
  snapshotter: {}
  # A Secret whose key peer.yaml is merged over `peer`, in host mode. Restart the DaemonSet after you change it.
  configSecret: ""
  # Lets pods reach their node's peer at http://d7y-peer.NAMESPACE:4006. Other hosts on the nodes' network can reach it too.
  endpoints:
    hub: false
    # Needs proxy.login or proxy.open in the peer's settings.
    proxy: false
    # Needs s3.keys and s3.stores in the peer's settings.
    s3: false
  # The time between two checks of a node's settings, health and membership. The agent repairs what differs.
  checkInterval: 2m
  # For the agent. In host mode, the peer and the snapshotter run outside of pods.
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  serviceAccount: {annotations: {}}
  podAnnotations: {}
  podLabels: {}
  priorityClassName: system-node-critical
  # In host mode, a node that stops matching keeps d7y until you uninstall it there (docs/how-to/production.md).
  nodeSelector: {}
  # As with `nodeSelector`, a node that stops matching keeps d7y. Virtual nodes stay excluded.
  affinity: {}
  tolerations:
    - operator: Exists

mirror:
  # containerd's `config_path` on the nodes; separate several directories with colons. The default includes /etc/docker/certs.d.
  # If empty, the chart writes nothing there; list http://127.0.0.1:4001 as a mirror yourself.
  certsDirectory: /etc/containerd/certs.d
  # For the peer's container. Its cache is on the node's disk and is limited to 10 GiB unless `node.peer` sets store.limit.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  extraEnv: []

warmUp:
  # The manager taints each new node until d7y works there, so that its first pods start lazily. Without d7y, it opens after 2 minutes.
  # Not with gossip or in mirror mode. For an older Karpenter, see the guide.
  holdNewNodes: true
  # Images that the manager keeps on every node, in host mode. A new node downloads them before its startup taint is removed.
  # If empty, the manager's list stays as it is.
  images: []
  taint: startup-taint.cluster-autoscaler.kubernetes.io/d7y
  # The taint is removed after this time, even if the node is not ready. With gossip, that needs a running agent.
  timeout: 10m

podDisruptionBudgets:
  enabled: true

networkPolicy:
  enabled: false
  # The source addresses of the nodes, as pods see them. If empty, any address may reach the ports that require a d7y certificate.
  # With Cilium, all nodes are admitted by a CiliumNetworkPolicy. Leave it empty on GKE's Dataplane V2, which has none.
  nodeCIDRs: []
  # NetworkPolicy peers that may reach the console and the REST API, and the metrics. The release's own pods always may.
  # For `d7y preheat` with a kubeconfig, add the addresses from which the API server reaches pods to consoleFrom.
  consoleFrom: []
  metricsFrom: []

monitoring:
  # These two need the Prometheus Operator.
  serviceMonitor: false
  alertRules: false
  # The ServiceMonitor's scrape interval, such as 30s. The alerts need at most 2m. Default: that of Prometheus.
  interval: ""
  # A ConfigMap with the label grafana_dashboard, which Grafana's sidecar loads.
  dashboard: false
  # Labels by which Prometheus selects the ServiceMonitor and the PrometheusRule.
  labels: {}
