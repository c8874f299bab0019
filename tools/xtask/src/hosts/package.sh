#!/bin/bash
# Runs the Debian package under systemd. $1 is the package of the latest release, and $2 is today's.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/guest.sh"

put() { quipu tx put "$1" written --key member.key --timeout 10s; }
main_pid() { guest 'systemctl show --value --property MainPID quipu-node'; }

mount_disk
cp "$1" root/srv/released.deb
cp "$2" root/srv/new.deb
boot

quietly guest 'dpkg --install /srv/released.deb
    echo QUIPU_NODE_PASSPHRASE=example | install -m 0600 /dev/stdin /etc/default/quipu-node
    QUIPU_NODE_PASSPHRASE=example runuser -u quipu -- \
        quipu-node init --dir /var/lib/quipu --name one --address 192.0.2.2:7400
    grep -q ENCRYPTED /var/lib/quipu/node.key'
guest 'cat /var/lib/quipu/node.pub.toml' >one.toml
found_network one.toml
quietly guest "echo $(base64 -w0 genesis.toml) | base64 -d | install -o quipu -m 0640 /dev/stdin /var/lib/quipu/genesis.toml
    systemctl enable --now quipu-node"
start_writer put
await_writes
passed "the released package runs a node with an encrypted key"

pid=$(main_pid)
quietly guest 'dpkg --install /srv/new.deb'
[ "$(main_pid)" = "$pid" ] || fail "the upgrade has restarted the node"
await_writes
quietly guest 'systemctl restart quipu-node'
guest "cat /proc/$(main_pid)/exe | sha256sum" | cmp - <(sha256sum <"$PROGRAMS/quipu-node")
await_writes
passed "the upgrade leaves the node running, and a restart takes the new program"

started=$SECONDS
for _ in 1 2 3 4 5 6; do
    quietly guest 'systemctl restart quipu-node'
done
[ $((SECONDS - started)) -lt 600 ] || fail "this machine is too slow for six restarts in ten minutes"
await_writes
passed "the sixth restart in ten minutes works"

quietly guest 'rm /etc/default/quipu-node
    printf example | systemd-creds encrypt --name=passphrase - /etc/quipu-passphrase.cred
    mkdir /etc/systemd/system/quipu-node.service.d
    printf "%s\n" [Service] LoadCredentialEncrypted=passphrase:/etc/quipu-passphrase.cred \
        Environment=QUIPU_NODE_PASSPHRASE_FILE=%d/passphrase >/etc/systemd/system/quipu-node.service.d/passphrase.conf
    systemctl daemon-reload
    systemctl restart quipu-node
    sed -i "s/^log = .*/log = \"info,reloaded=debug\"/" /var/lib/quipu/node.toml
    systemctl reload quipu-node'
retry 60 guest 'curl -fsS 127.0.0.1:7500/log | grep reloaded=debug'
passed "the node starts and reloads with a passphrase that systemd-creds holds"

# The drop-in must survive. The node gets no such help for the writes that follow.
guest sync
await_writes
cut_power
boot
await_writes
passed "the node starts by itself after a power cut"
stop_writer
check_no_write_is_lost

quietly guest 'dpkg --remove quipu; test -s /var/lib/quipu/node.key; ! pgrep quipu-node'
passed "removing the package stops the node and keeps its key"
