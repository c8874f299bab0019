# Nodes behind load balancers, and the settings that all-values.yaml leaves at their defaults.
image: {tag: test, pullSecrets: [registry]}
genesisConfigMap: trade
contacts: ["20c72822bf555afbdc79dc563f7c65be741c5a060b06f932752658ffb92ded59@[::1]:7401"]
listenAddress: "[::]"
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
node:
  replicas: 2
  keySecret: keys
  addresses: ["node0.acme.example:7400", "[2001:db8::1]:7400"]
  service:
    type: LoadBalancer
    externalTrafficPolicy: Local
    loadBalancerSourceRanges: [192.0.2.0/24]
    annotations: {acme.example/host: "{pod}.acme.example"}
  storage: {className: fast}
  affinity: {}
  nodeSelector: {disk: ssd}
  tolerations: [{key: ledger, operator: Exists}]
  podLabels: {team: payments}
  podAnnotations: {acme.example/owner: "1"}
  env: [{name: AWS_REGION, value: eu-west-1}]
  extraArgs: [--log=debug]
  extraVolumes: [{name: backups, persistentVolumeClaim: {claimName: backups}}]
  extraVolumeMounts: [{name: backups, mountPath: /backups}]
gateway:
  enabled: true
  replicas: 2
  idempotencyNamespace: requests
  keySecret: member
  plainHttp: true
  config: |
    [oidc]
    issuer = "https://login.acme.example"
    audience = "quipu-gateway"
    [[oidc.callers]]
    claims = { sub = "billing" }
    key = "/etc/quipu/keys/member.key"
    namespaces = ["default"]
    access = "write"
