#!/bin/sh
# Installs /quipu.deb in a chroot that `create_chroot.sh` has made, and uses it as an operator would. The nodes listen
# on $1, a loopback address that no other test uses.
set -eu
host=$1
nodes=
trap 'kill $nodes 2>/dev/null || true' EXIT
trap 'exit 1' INT TERM

say() { echo "   $*"; }
# Runs a command as the unit does: as the package's user, without further privileges.
as_quipu='setpriv --reuid=quipu --regid=quipu --init-groups --no-new-privs --bounding-set=-all'
# Retries a command until it succeeds, for up to 30 seconds.
wait_for() {
    tries=0
    until "$@" >/tmp/tried 2>&1; do
        tries=$((tries + 1))
        if [ "$tries" -eq 60 ]; then
            echo "timed out: $*"
            cat /tmp/tried /tmp/*.log /tmp/trial/*.log
            exit 1
        fi
        sleep 0.5
    done
}
# Other tests may be using the node's default ports on 127.0.0.1.
move() { sed -i "s/\"127\.0\.0\.1:/\"$host:/" "$1/node.toml"; }
# Prints the setting $2 of the unit quipu-$1.
setting() { sed -n "s/^$2=//p" "/usr/lib/systemd/system/quipu-$1.service"; }
# Starts the command of the unit quipu-$1 as its user, with the variable $2.
start_unit() {
    env "$2" setpriv --reuid="$(setting "$1" User)" --regid="$(setting "$1" Group)" --init-groups --no-new-privs \
        --bounding-set=-all sh -c \
        "umask $(setting "$1" UMask) && cd $(setting "$1" WorkingDirectory) && exec $(setting "$1" ExecStart)" \
        >"$1.log" 2>&1 &
    nodes="$! $nodes"
}

cd /tmp
dpkg --install /quipu.deb
say "installed: $(quipu --version), $(quipu-node --version)"
for page in quipu.1 quipu-tx-put.1 quipu-node.1 quipu-node-run.1; do
    test -s "/usr/share/man/man1/$page.gz"
done
for program in quipu quipu-node; do
    bash -n "/usr/share/bash-completion/completions/$program"
done

# shellcheck disable=SC2086 # each word is an argument
$as_quipu quipu-node init --dir /var/lib/quipu --name one --address "$host:7400" --listen "$host:7400" >init.log
move /var/lib/quipu
quipu key generate admin.key >/dev/null
quipu key generate client.key >/dev/null
quipu genesis organisation acme --administrator admin.key --member clerk=client.key:writer \
    --node /var/lib/quipu/node.pub.toml --out acme.toml >/dev/null
quipu genesis new --name trade --namespace default=role:writer acme.toml --out genesis.toml >/dev/null
quipu genesis sign genesis.toml --key admin.key >/dev/null
install -o quipu -g quipu -m 0640 genesis.toml /var/lib/quipu/genesis.toml

start=$(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/quipu-node.service)
# shellcheck disable=SC2086 # each word is an argument
$as_quipu $start 2>node.log &
nodes=$!
wait_for quipu --network genesis.toml tx put greeting hello --key client.key
quipu doctor /var/lib/quipu || { cat node.log; exit 1; }

unit=/usr/lib/systemd/system/quipu-archive-peer.service
home=$(sed -n 's/^WorkingDirectory=//p' $unit)
install -d -o quipu -g quipu -m 0750 "$home"
install -o quipu -g quipu -m 0600 genesis.toml "$home/"
install -o quipu -g quipu -m 0600 client.key "$home/member.key"
# shellcheck disable=SC2086 # each word is an argument
QUIPU_PEER_OPTIONS="--address $host:7600 --listen $host:7600 --max-size 1GB" \
    $as_quipu sh -c "cd $home && exec $(sed -n 's/^ExecStart=//p' $unit)" 2>peer.log &
nodes="$! $nodes"
wait_for quipu --network genesis.toml archive create one --to "ring://$host:7600" --key client.key

home=/var/lib/quipu-mirror
install -o quipu-mirror -m 0600 genesis.toml "$home/"
install -o quipu-mirror -m 0600 client.key "$home/member.key"
start_unit mirror "$(setting mirror Environment)"
wait_for grep -q 'at block' mirror.log
quipu --network genesis.toml tx put greeting written-while-following --key client.key
# The chroot has no sqlite3. The mirror's group must be able to read the database.
wait_for setpriv --reuid=65534 --regid=quipu-mirror --clear-groups grep -q written-while-following "$home/ledger.db-wal"

home=/var/lib/quipu-witness
install -o quipu-witness -m 0600 genesis.toml "$home/"
setpriv --reuid=quipu-witness --regid=quipu-witness --init-groups \
    quipu-node witness --init --dir "$home/data" --genesis "$home/genesis.toml" >created
cat >witnesses.toml <<END
network = "$(sed -n 's/^network  *//p' created)"
threshold = 1
[[witness]]
name = "regulator"
key = "$(sed -n 's/^key  *//p' created)"
address = "$host:7800"
END
start_unit witness "QUIPU_WITNESS_OPTIONS=--listen $host:7800 --feeder $(quipu key show client.key)"
install -o quipu-feeder -m 0600 genesis.toml witnesses.toml /var/lib/quipu-feeder/
install -o quipu-feeder -m 0600 client.key /var/lib/quipu-feeder/member.key
start_unit feeder QUIPU_FEEDER_OPTIONS=
id=$(quipu --network genesis.toml tx put greeting witnessed --key client.key | cut -d' ' -f1)
wait_for quipu --network genesis.toml receipt get "$id" --witnesses witnesses.toml --out receipt --key client.key

home=/var/lib/quipu-gateway
install -o quipu-gateway -m 0600 genesis.toml client.key "$home/"
token=$(setpriv --reuid=quipu-gateway --regid=quipu-gateway --init-groups \
    quipu gateway token add billing --dir "$home" --key "$home/client.key" --namespace default --access write)
start_unit gateway "QUIPU_GATEWAY_OPTIONS=--listen $host:7300"
wait_for grep -q 'listening on' gateway.log
# The chroot has no curl.
printf '%s\r\n' 'PUT /v1/state/default/greeting HTTP/1.1' 'Host: gateway' "Authorization: Bearer $token" \
    'Content-Type: application/octet-stream' 'Content-Length: 4' 'Connection: close' '' hi >request
wait_for bash -c "exec 3<>/dev/tcp/$host/7300 && cat request >&3 && grep 'status.:.applied' <&3"

install -o quipu-relay -m 0600 genesis.toml /var/lib/quipu-relay/
install -o quipu-relay -m 0600 client.key /var/lib/quipu-relay/member.key
start_unit relay "QUIPU_RELAY_OPTIONS=--metrics $host:7900"
printf '%s\r\n' 'GET /metrics HTTP/1.1' 'Host: relay' 'Connection: close' '' >request
wait_for bash -c "exec 3<>/dev/tcp/$host/7900 && cat request >&3 && grep -x 'quipu_relay_ledgers 1' <&3"

for process in $nodes; do
    kill "$process"
    wait "$process"
done
say "a node of the package took a transaction, an archive peer and a mirror stored it, a witness cosigned, a gateway signed, a relayer ran, and all ended when told to"

# Run the compose file's commands without Docker, in a folder instead of a volume.
mkdir trial
/usr/share/quipu/found.sh trial "$host" >/dev/null
/usr/share/quipu/found.sh trial "$host"
sed -n 's/^ *command: \[\(run.*\)\]$/\1/p' /compose.yaml | tr -d , | sed 's,/var/lib/quipu,trial,' >commands
test "$(wc -l <commands)" -eq 3
nodes=
while read -r command; do
    node=${command#run --dir }
    move "$node"
    # shellcheck disable=SC2086 # each word is an argument
    quipu-node $command 2>"$node.log" &
    nodes="$nodes $!"
done <commands
wait_for quipu --network trial tx put greeting hello
quipu --network trial tx import /records.ndjson --key package
quipu --network trial top --once
# shellcheck disable=SC2086
kill $nodes
# shellcheck disable=SC2086
wait $nodes
quipu verify "$node" --genesis trial/genesis.toml
say "a network as in the compose file imported real data, and a copy verifies"

dpkg --remove quipu
test -s /var/lib/quipu/node.key
dpkg --purge quipu
test -s /var/lib/quipu-mirror/ledger.db
test -s /var/lib/quipu-witness/data/head
test -s /var/lib/quipu/node.key
say "the package is gone, and the node's key and chain are not"
