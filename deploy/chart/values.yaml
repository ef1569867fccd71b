# The container image, with `jeton` in its PATH: packaging/Containerfile makes one. Must be set.
image: ""

# The name of the objects. "" is the release's name, followed by "-jeton" if this chart is a
# dependency. It can't be changed later.
fullnameOverride: ""

# How many nodes. Three bear the loss of one, five of two. At most 9.
replicas: 3

# What a node may take. Its state takes half of the memory limit.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 1Gi

# The disk of each node: four times the state. `class` "" is the cluster's default class. Neither
# can be changed later.
storage:
  size: 10Gi
  class: ""

# Whether two nodes may share a machine if there is no other: "prefer" that they don't, or "require"
# it. "require" leaves a node waiting that finds no machine of its own.
anti_affinity: prefer

# What the Kubernetes cluster's own names end in.
cluster_domain: cluster.local

# Secrets with tls.crt, tls.key and ca.crt, for `client_tls` and `peer_tls` below. May be the same.
client_tls_secret: ""
peer_tls_secret: ""

# Settings of Jeton by the names that they have in docs/reference/jeton.toml; any of them may stand
# here, also lists such as `limits`. Names, addresses, directories and `join` are set by the chart,
# and so is `bootstrap_expect`: as many as `replicas`, unless you set 0 for a restore.
settings:
  client_tls: "off"
  peer_tls: "off"
  drain_ms: 5000

# The user that runs the nodes and owns their data. null: Kubernetes chooses, as OpenShift has to.
user: 7401

# Labels and annotations of all objects, and of the pods.
labels: {}
annotations: {}
pod_labels: {}
pod_annotations: {}

# More of the pods' spec: imagePullSecrets, initContainers, nodeSelector, tolerations, priorityClassName,
# serviceAccountName, topologySpreadConstraints (for these pods, without a labelSelector), volumes.
pod: {}

# More of the container: env, envFrom, imagePullPolicy, volumeMounts.
container: {}

# The service that clients call: ClusterIP, NodePort or LoadBalancer, and its annotations.
service:
  type: ClusterIP
  annotations: {}

# A service account for the pods. Its annotations can give them a role in your cloud. It has the name
# of the other objects, unless you set pod.serviceAccountName.
service_account:
  create: false
  annotations: {}

# A NetworkPolicy. Only the nodes reach the peer port, and only the nodes and `callers` reach the
# client port. Each caller is an entry of a policy's `from`: podSelector, namespaceSelector, ipBlock.
network_policy:
  enabled: false
  callers: []

# Checks that `helm upgrade` leaves out: "pods" (the cluster can spare the pods that stop), and
# "settings" (the new image accepts the new settings).
skip_checks: []

# A ServiceMonitor, for clusters with Prometheus' operator. `labels` are those by which Prometheus
# finds it. With access control, `api_key` names a secret with an API key: {name: …, key: …}.
monitor:
  enabled: false
  interval: 30s
  labels: {}
  api_key: {}
