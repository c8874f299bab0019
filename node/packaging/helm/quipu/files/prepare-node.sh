#!/bin/sh
# The init container of a node: creates the node directory on a new volume, links the mounted files into it, and waits
# for the genesis. The output is the node's public file. The arguments are the node's node.extraArgs.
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

# The node's container sees only this copy, which is in memory, and not the other nodes' keys.
copy_key() {
    if [ ! -f "$secret" ]; then
        echo "the Secret of node.keySecret has no entry $POD_NAME.key; add one from 'quipu key generate'" >&2
        exit 1
    fi
    install -m 0400 "$secret" "$key"
}
is_in_maintenance() { grep -qsx "${POD_NAME##*-}" /etc/quipu/addresses/maintenance; }

copy_key
# This comes before any use of the volume, whose node directory may be damaged.
if is_in_maintenance; then
    echo "# Waiting until node.maintenance no longer lists this pod."
    while is_in_maintenance; do
        sleep 1
    done
    # The operator may have changed the Secret meanwhile.
    copy_key
fi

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

# `quipu` has its own variable for a passphrase, so find the one that the node will use.
passphrase=${QUIPU_NODE_PASSPHRASE:-}
passphrase_file=${QUIPU_NODE_PASSPHRASE_FILE:-}
while [ $# -gt 0 ]; do
    case $1 in
    --passphrase=*) passphrase=${1#*=} ;;
    --passphrase) passphrase=${2:-} ;;
    --passphrase-file=*) passphrase_file=${1#*=} ;;
    --passphrase-file) passphrase_file=${2:-} ;;
    esac
    shift
done
[ -z "$passphrase_file" ] || passphrase=$(sed -e '1s/^\xef\xbb\xbf//' -e 's/\r$//' "$passphrase_file")
if ! public=$(QUIPU_PASSPHRASE=$passphrase quipu key show node.key); then
    echo "if the node's key is encrypted, set QUIPU_NODE_PASSPHRASE in node.env" >&2
    exit 1
fi
sed -e "s/^key = .*/key = \"$public\"/" -e "s/^address = .*/address = \"$address\"/" node.pub.toml >node.pub.new
sync node.pub.new
mv node.pub.new node.pub.toml
cat node.pub.toml

[ -e genesis.toml ] || echo "# Waiting for the entry genesis.toml in the ConfigMap of genesisConfigMap."
until [ -e genesis.toml ]; do
    sleep 1
done
