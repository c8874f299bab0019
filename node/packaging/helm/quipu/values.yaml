# docs/kubernetes.md explains how to install this chart. It creates no Secret, and no value contains one.

image:
  # There is no published image. Build node/packaging/docker/Dockerfile, and name your registry here.
  repository: quipu
  # Default: the chart's appVersion. To pin a digest, write TAG@sha256:DIGEST.
  tag: ""
  # Default: Never for the repository `quipu`, which means an image loaded into the cluster; otherwise IfNotPresent.
  pullPolicy: ""
  # Names of Secrets with registry credentials.
  pullSecrets: []

# The ConfigMap with the entry genesis.toml. Pods wait until it exists. Default: RELEASE-genesis.
genesisConfigMap: ""
# Seed nodes as KEY@HOST:PORT, if the addresses in the genesis are gone or cannot be reached from this cluster.
contacts: []
clusterDomain: cluster.local
# Use "[::]" in an IPv6 or dual-stack cluster.
listenAddress: 0.0.0.0
# How long a gateway, or a node with node.http, goes on serving before it is stopped, so that its Service can drop it
# first. Up to 60. Raise it for a load balancer that takes longer.
shutdownDelaySeconds: 10
# The chart refuses an upgrade that could take the release down, and names a number. Set this to it to go ahead.
# The number is that of the upgrade, so it confirms no later one.
confirmRevision: 0

# Set the three ids to null on a platform that assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  # Makes Secrets readable and volumes writable. Their files belong to root otherwise.
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# Each of node, gateway, mirror, witness and relay also takes these settings, in the form that Kubernetes defines:
#   resources, env, nodeSelector, tolerations, affinity, topologySpreadConstraints, priorityClassName,
#   serviceAccountName, podLabels, podAnnotations, extraArgs, extraVolumes, extraVolumeMounts
# Each `service` also takes annotations, loadBalancerClass, loadBalancerSourceRanges and externalTrafficPolicy.
# Each `storage` also takes className. To change `storage` later, see "Grow a volume" in docs/kubernetes.md.

node:
  # The pods, and their nodes in the ledger, are named RELEASE-node-0 and so on. This does not change the membership.
  replicas: 1
  # An upgrade replaces only the pods with this number or a higher one. Use it to try a change on one node first.
  partition: 0
  # Numbers of pods that wait in their init container when they next start, so that you can work on their volumes.
  # Changing this restarts no pod. See "Restore and recover" in docs/kubernetes.md.
  maintenance: []
  # The Secret with an entry POD.key for each pod. Default: RELEASE-node-keys.
  keySecret: ""
  # For each pod in order, the HOST:PORT at which others reach it. Default: its Service's name inside the cluster.
  addresses: []
  # More of node.toml, with any tables. The chart sets listen and operations.listen and, if enabled below, tcp.listen,
  # http.listen and the files of http.tls. It adds its own entries to contacts, http.hosts and http.tokens.
  config: ""
  # One UDP Service for each node. "{pod}" in an annotation's value stands for the pod's name.
  service:
    type: ClusterIP
    port: 7400
  # The tunnel port, for `kubectl port-forward` and TCP load balancers. Each node gets the Service POD-tcp.
  tcp:
    enabled: false
    service:
      type: ClusterIP
      port: 7600
  # The HTTP API and the explorer, at the Service RELEASE-api.
  http:
    enabled: false
    # A Secret of type kubernetes.io/tls.
    tlsSecret: ""
    # Each has a name and a sha256.
    tokens: []
    # Host names to accept besides those of the Service.
    hosts: []
    service:
      type: ClusterIP
      port: 7443
  disruptionBudget:
    enabled: true
    maxUnavailable: 1
  storage:
    size: 50Gi
  resources:
    requests: {cpu: "1", memory: 2Gi}

gateway:
  enabled: false
  # More than 1 needs idempotencyNamespace.
  replicas: 1
  # The namespace of the ledger in which the gateways keep idempotency keys. docs/gateway.md says how to create it.
  idempotencyNamespace: ""
  # The Secret with the member keys, and the files that [reads] names. Its entries appear in /etc/quipu/keys.
  # For private values, add the identity to it, and pass --identity and --vault in extraArgs.
  keySecret: ""
  # The text of gateway.toml, with token hashes or an OIDC issuer. For reads it also needs [reads], with the URL of
  # an HTTP API such as that of node.http. Restart the pod after a change to [reads]; other changes need no restart.
  config: ""
  # A Secret of type kubernetes.io/tls.
  tlsSecret: ""
  # Serve without TLS instead. Use this only if a service mesh encrypts the traffic.
  plainHttp: false
  service:
    type: ClusterIP
    port: 7300
  storage:
    size: 10Gi
  resources:
    requests: {cpu: 250m, memory: 256Mi}

mirror:
  enabled: false
  # A second mirror is a standby.
  replicas: 1
  # postgres://USER@HOST/DATABASE, without a password.
  database: ""
  # The Secret with the entry member.key. Its entries appear in /etc/quipu/keys.
  keySecret: ""
  # The Secret with the database's password in the entry `password`, if it needs one.
  passwordSecret: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}

witness:
  enabled: false
  # The public keys that may send headers, as 64 hex digits.
  feeders: []
  service:
    type: ClusterIP
    port: 7800
  storage:
    size: 50Gi
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# Finishes the intents that clients have left in doubt, on this ledger and on those that its links lead to.
relay:
  enabled: false
  # Several relayers can run at once.
  replicas: 1
  # The Secret with the entry member.key. Its entries appear in /etc/quipu/keys.
  # If a linked ledger needs another key, add that to it, and pass --ledger-key in extraArgs.
  keySecret: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# Scrapes the nodes, the gateway, the mirror, the witness and the relayer. It needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  # The labels by which your Prometheus selects ServiceMonitors.
  labels: {}
