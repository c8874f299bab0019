#!/bin/sh
# The init container of a node: creates the node directory on a new volume, links the mounted files into it, and waits
# for the genesis. The output is the node's public file.
#
# The key comes from a Secret, but the incarnation must be created on the volume. Otherwise a node whose volume was lost
# would start empty under its old identity, and could vote twice in one term.
set -eu
# Process 1 ignores the signals that it does not handle.
trap 'exit 143' TERM
address=$(sed -n "$((${POD_NAME##*-} + 1))p" /etc/quipu/addresses/addresses)
: "${address:?this pod has none; scale with node.replicas and helm upgrade, which also creates its Service}"
secret=/etc/quipu/keys/$POD_NAME.key
key=/run/quipu/node.key
cd /var/lib/quipu

if [ ! -f "$secret" ]; then
    echo "the Secret of node.keySecret has no entry $POD_NAME.key; add one from 'quipu key generate'" >&2
    exit 1
fi
# The node's container sees only this copy, which is in memory, and not the other nodes' keys.
install -m 0400 "$secret" "$key"

if [ ! -d node ]; then
    rm -rf node.new
    quipu-node init --dir node.new --name "$POD_NAME" --address "$address" >/dev/null
    ln -sf "$key" node.new/node.key
    sync node.new
    mv node.new node
    sync .
fi
cd node
# A rotation or a restore leaves a key file on the volume. It stays in use until the Secret has the same key.
for file in node.key node.next.key; do
    if cmp -s "$key" $file; then
        ln -sf "$key" $file
    elif [ -e $file ]; then
        echo "# $file stays on the volume, because the Secret has another key."
    fi
done
ln -sf /etc/quipu/config/node.toml /etc/quipu/genesis/genesis.toml .

public=$(quipu key show node.key)
sed -e "s/^key = .*/key = \"$public\"/" -e "s/^address = .*/address = \"$address\"/" node.pub.toml >node.pub.new
sync node.pub.new
mv node.pub.new node.pub.toml
cat node.pub.toml

[ -e genesis.toml ] || echo "# Waiting for the entry genesis.toml in the ConfigMap of genesisConfigMap."
until [ -e genesis.toml ]; do
    sleep 1
done
