# Three nodes, a gateway and the explorer on one machine, for trying things out. It has been tested on Linux only.
#   docker compose -f node/packaging/docker/compose.yaml up --build --detach
#   token=$(docker compose -f node/packaging/docker/compose.yaml exec -T gateway cat /var/lib/quipu/gateway/token)
#   curl -X PUT 127.0.0.1:7300/v1/state/default/greeting --oauth2-bearer $token --json '{"value": "hello"}'
# The explorer is at http://127.0.0.1:7401. docs/install.md lists the other ports.
name: quipu

x-container: &container
  image: quipu-trial
  pull_policy: never
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-server: &server
  <<: *container
  restart: unless-stopped
  stop_grace_period: 2m
  # The genesis has the nodes at 127.0.0.1. That is right inside this shared network namespace, and also on the host.
  network_mode: service:ports
  depends_on:
    found:
      condition: service_completed_successfully
    ports:
      condition: service_started
      restart: true
  volumes:
    - network:/var/lib/quipu
  ulimits:
    nofile: 65536

services:
  found:
    image: quipu-trial
    build:
      context: ../../..
      dockerfile: node/packaging/docker/Dockerfile
      target: trial
    pull_policy: never
    entrypoint: [/usr/share/quipu/prepare-trial.sh, /var/lib/quipu]
    command: []
    network_mode: none
    volumes:
      - network:/var/lib/quipu
  # Owns the network namespace, so that any node can stop without taking the published ports with it.
  ports:
    <<: *container
    restart: unless-stopped
    entrypoint: [/usr/share/quipu/forward.sh]
    command: ["7401", "7402", "7403", "7501", "7502", "7503"]
    # Keep these on 127.0.0.1: nothing here has TLS, and the nodes' HTTP API asks for no token.
    ports:
      - 127.0.0.1:7300:7300 # the gateway
      - 127.0.0.1:7401-7403:17401-17403 # the explorer and the HTTP API
      - 127.0.0.1:7501-7503:17501-17503 # health checks and metrics
      - 127.0.0.1:7401-7403:7401-7403/udp # `quipu` and the Rust client
      - 127.0.0.1:7601-7603:7601-7603 # the same through tunnels
  node1:
    <<: *server
    command: [run, --dir, /var/lib/quipu/node1]
  node2:
    <<: *server
    command: [run, --dir, /var/lib/quipu/node2]
  node3:
    <<: *server
    command: [run, --dir, /var/lib/quipu/node3]
  gateway:
    <<: *server
    entrypoint: [quipu]
    command: [gateway, --network, /var/lib/quipu, --dir, /var/lib/quipu/gateway, --listen, "0.0.0.0:7300", --allow-plain-http]
    environment:
      HEALTH_URL: http://127.0.0.1:7300/livez
      XDG_CACHE_HOME: /tmp

volumes:
  network:
