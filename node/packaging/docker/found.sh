#!/bin/sh
# Creates a three-node trial network in the directory $1, unless one already exists there. One machine holds all keys,
# and the nodes reach each other at the address $2 (default: 127.0.0.1). If each organisation has its own
# machine, follow docs/founding.md.
set -eu
cd "$1"
host=${2:-127.0.0.1}
if [ -e genesis.toml ]; then
    exit 0
fi
# Remove the leftovers of an interrupted run. These keys have never been used.
rm -rf node1 node2 node3 administrator.key client.key example.toml draft.toml
quipu key generate administrator.key
quipu key generate client.key
nodes=
for number in 1 2 3; do
    node=node$number
    address=$host:740$number
    quipu-node init --dir "$node" --name "$node" --address "$address" --listen "$address" \
        --operations "$host:750$number"
    nodes="$nodes --node $node/node.pub.toml"
done
# shellcheck disable=SC2086 # each word is an argument
quipu genesis organisation example --administrator administrator.key --member client=client.key:writer $nodes \
    --out example.toml
quipu genesis new --name example --namespace default=role:writer example.toml --out draft.toml
quipu genesis sign draft.toml --key administrator.key
for node in node1 node2 node3; do
    cp draft.toml "$node/genesis.toml"
done
# This comes last, so that genesis.toml exists only if the network is complete.
mv draft.toml genesis.toml
