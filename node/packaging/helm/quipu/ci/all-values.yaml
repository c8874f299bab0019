# Every component, for tools/tests/it/kubernetes.rs. The token with this hash is public.
node:
  replicas: 3
  config: |
    log_format = "json"
    [timing]
    election_ms = 1000
  tcp:
    enabled: true
  http:
    enabled: true
    tlsSecret: tls
    tokens:
      - {name: tests, sha256: 3e25d2f4c1c5982ae935f72d19812b0bb9872e7afa68bbad5070fc49c7516c1f}
gateway:
  enabled: true
  keySecret: member
  tlsSecret: tls
  config: |
    [[tokens]]
    name = "tests"
    sha256 = "3e25d2f4c1c5982ae935f72d19812b0bb9872e7afa68bbad5070fc49c7516c1f"
    key = "/etc/quipu/keys/member.key"
    namespaces = ["default"]
    access = "write"
    [reads]
    urls = ["https://quipu-api:7443"]
    token_file = "/etc/quipu/keys/node.token"
    ca = "/etc/quipu/keys/tls.crt"
mirror:
  enabled: true
  database: postgres://mirror@db.example/reports
  keySecret: member
  passwordSecret: database
witness:
  enabled: true
  feeders: [20c72822bf555afbdc79dc563f7c65be741c5a060b06f932752658ffb92ded59]
  extraArgs: [--passphrase-file=/etc/passphrase/password]
  extraVolumes: [{name: passphrase, secret: {secretName: database}}]
  extraVolumeMounts: [{name: passphrase, mountPath: /etc/passphrase, readOnly: true}]
# The tests enable the relayer in an upgrade.
relay:
  keySecret: member
serviceMonitor:
  enabled: true
  labels: {release: prometheus}
