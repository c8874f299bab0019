#!/bin/bash
# Writes a fixture that is unpacked on top of fixtures/f71a5ca-levels-2-3, with the programs on PATH.
# Usage: journal-settings-tables.sh OUTPUT.tar.gz
#
#   tables                    Parquet tables of the first shard, in the format of those programs
#   rows.csv, rows.journal    an import into the sharded namespace, and its journal
#   backup                    a backup of west, whose settings name the engine Paxos
set -euo pipefail
out=$(realpath "$1") base=$(realpath "$(dirname "$0")")/fixtures/f71a5ca-levels-2-3/format-2.tar.gz
work=$(mktemp -d)
trap 'kill $(jobs -p); wait; rm -rf "$work"' EXIT
cd "$work"
tar -xzf "$base"

quipu export net/shard1/node1 --format parquet --out tables
sed -i '1i engine = "paxos"' west/node1/node.toml
for ledger in west net/shard1 net/shard2; do
    quipu-node run --dir $ledger/node1 2>> nodes.log &
done
printf 'id\nkey-20\n' > rows.csv
quipu tx import rows.csv --key id --save rows.journal --network net/shard1
quipu backup create --network west
cp -r west/node1/backups/* backup
tar --owner=0 --group=0 --numeric-owner -czf "$out" tables rows.csv rows.journal backup
