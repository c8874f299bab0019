# Three nodes on one machine, for trying things out:
#   docker build -f node/packaging/docker/Dockerfile -t quipu .
#   docker compose -f node/packaging/docker/compose.yaml up --detach
#   docker compose -f node/packaging/docker/compose.yaml exec node1 quipu --network /var/lib/quipu tx put greeting hello
#   curl localhost:7501/readyz
# The nodes use the host's network and are reachable only from the host: UDP 7401 to 7403 for nodes and clients, and TCP
# 7501 to 7503 for health checks and metrics. The explorer and the HTTP API are at http://localhost:7401 to 7403.
name: quipu

x-node: &node
  image: quipu
  restart: unless-stopped
  stop_grace_period: 2m
  network_mode: host
  depends_on:
    found:
      condition: service_completed_successfully
  volumes:
    - network:/var/lib/quipu
  ulimits:
    nofile: 65536
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  found:
    image: quipu
    entrypoint: [/usr/share/quipu/found.sh, /var/lib/quipu]
    command: []
    network_mode: none
    volumes:
      - network:/var/lib/quipu
  node1:
    <<: *node
    command: [run, --dir, /var/lib/quipu/node1]
  node2:
    <<: *node
    command: [run, --dir, /var/lib/quipu/node2]
  node3:
    <<: *node
    command: [run, --dir, /var/lib/quipu/node3]

volumes:
  network:
