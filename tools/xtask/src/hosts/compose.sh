#!/bin/bash
# Runs the compose file under dockerd. $1 is the compose file of the latest release.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/guest.sh"

folder=node/packaging/docker
volume=/var/lib/docker/volumes/quipu_network/_data
# The guest has no buildx.
compose="DOCKER_BUILDKIT=0 docker compose -f /srv/quipu/$folder/compose.yaml"
released='docker compose -f /srv/released.yaml'
curl='curl -fsS --max-time 60'
gateway="$curl --oauth2-bearer \$(cat $volume/gateway/token) 127.0.0.1:7300/v1/state/default"

put() { retry 300 guest "$gateway/$1 -X PUT --json '{\"value\": \"$2\"}' | grep applied"; }
expect() { retry 300 guest "$gateway/$1 | grep $2"; }

mount_disk
install -D "$(command -v docker-compose)" root/usr/libexec/docker/cli-plugins/docker-compose
install -D -t "root/srv/quipu/$folder" "$CHECKOUT/$folder"/*
install -t root/srv/quipu "$PROGRAMS/quipu" "$PROGRAMS/quipu-node"
cp "$1" root/srv/released.yaml
# The guest cannot compile, so the build stage only supplies the programs.
{
    printf 'FROM scratch AS build\nCOPY quipu quipu-node /usr/local/bin/\n'
    # Under emulation, five health checks every ten seconds can take the whole processor, and then all time out.
    sed -n '/^FROM debian/,$p' "$CHECKOUT/$folder/Dockerfile" | sed 's/--interval=10s --timeout=6s/--interval=60s --timeout=60s/'
} >"root/srv/quipu/$folder/Dockerfile"
boot

# Importing the base would take minutes. This imports an empty layer, and moves the files into it.
# shellcheck disable=SC2016 # for the guest's shell
quietly guest 'systemctl start docker
    tar -c -T /dev/null | docker import -c "ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin" - debian:bookworm-slim
    mv /srv/base/* "$(docker inspect -f "{{.GraphDriver.Data.UpperDir}}" debian:bookworm-slim)"'
quietly guest "$compose up --build --detach"
put greeting hello
retry 300 guest "$compose exec -T node1 quipu --network /var/lib/quipu get greeting | grep hello"
expect greeting hello
passed "one command builds the image and starts a ledger, which the gateway writes and reads"

for number in 1 2 3; do
    retry 300 guest "$curl 127.0.0.1:750$number/readyz; $curl 127.0.0.1:740$number/ | grep -i '<html'
        $curl localhost:740$number/v1/state/default/greeting | grep hello"
done
retry 300 guest "/srv/quipu/quipu --network $volume tx put native hello"
routes=127.0.0.1:7401=127.0.0.1:7601,127.0.0.1:7402=127.0.0.1:7602,127.0.0.1:7403=127.0.0.1:7603
retry 300 guest "/srv/quipu/quipu --network $volume tx put tunnel hello --tcp-route $routes"
for port in 7300 7401 7501; do
    if curl -s --max-time 10 "192.0.2.2:$port" >/dev/null; then fail "another machine reaches port $port"; fi
done
passed "the explorer, the health checks and QUIC are published, and another machine does not reach the TCP ports"

quietly guest "$compose stop node1"
put without-node1 hello
quietly guest "$compose up --detach --wait"
retry 300 guest "$curl 127.0.0.1:7401/v1/state/default/without-node1 | grep hello"
passed "writes go on without node1, which then catches up, and the containers are healthy"

quietly guest "docker restart quipu-ports-1; $compose restart"
expect without-node1 hello
passed "a restart connects the containers to a new network namespace"

quietly guest "$compose down --volumes
    docker build --quiet --network none --tag quipu --file /srv/quipu/$folder/Dockerfile /srv/quipu
    $released up --detach"
retry 300 guest "$released exec -T node1 quipu --network /var/lib/quipu tx put old kept"
quietly guest "$compose up --detach"
expect old kept
put greeting again
passed "the compose file takes over the containers and the volume of the released one"
