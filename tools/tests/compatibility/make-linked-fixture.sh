#!/usr/bin/env bash
# Creates fixtures/levels-2-3/format-2.tar.gz with the programs of one commit.
#
# Usage: make-linked-fixture.sh PROGRAMS COMMIT
#
# Contents of the archive:
#   commit                the commit whose programs wrote it
#   east, west            two linked ledgers at level 2, whose links were advanced. They have a committed payment, a
#                         refused intent, a local one, and one that is decided but still in doubt on both
#   net/shard1, shard2    two shards at level 3, after half of the buckets have moved from the first to the second
#   genesis.toml          that of shard1
#   LEDGER/chain.export, LEDGER/archive    an export and an archive of each ledger
#   *.intent, paid.receipt, key.proof      the intents, the receipt of a decision, and the proof of a sharded key
set -euo pipefail

PATH=$(cd "${1:?usage: make-linked-fixture.sh PROGRAMS COMMIT}" && pwd):$PATH
out=$(cd "$(dirname "$0")" && pwd)/fixtures/levels-2-3
work=$(mktemp -d)
ledgers=(east west net/shard1 net/shard2)
cd "$work"
stop() { for dir in east west net; do quipu network down --dir "$work/$dir"; done; }
trap 'stop; rm -r "$work"' EXIT
echo "${2:?give the commit of the programs}" > commit

# intent NAME LEG-OPTIONS...: writes NAME.intent, and signs it as bob.
intent() {
    quipu intent new "$1.intent" "${@:2}"
    quipu intent sign "$1.intent" --key bob.key
}

bob=$(quipu key generate bob.key)
for ledger in east west; do quipu network up --nodes 1 --dir $ledger --detach; done
quipu link add west --both --network east
for ledger in east west; do quipu member add bob "$bob" --role writer --network $ledger; done
export QUIPU_NETWORK=east
quipu namespace add cash --policy assets --writers everyone
quipu asset define EUR --decimals 2 --namespace cash --key bob.key
quipu asset open client --asset EUR --namespace cash
echo '[{"op": "issue", "namespace": "cash", "asset": "EUR", "amount": "5", "to": "client"}]' > pay.json
echo '[{"op": "require", "key": "once", "absent": true}, {"op": "put", "key": "once", "value": "1"}]' > once.json
echo '[{"op": "put", "key": "note", "value": "1"}]' > note.json

intent paid --leg east bob pay.json --leg west bob once.json
quipu intent sign paid.intent
quipu intent send paid.intent --key bob.key
intent refused --leg east bob note.json --leg west bob once.json
quipu intent send refused.intent --key bob.key || [[ $? == 6 ]]
intent local --leg east bob once.json
quipu intent send local.intent
intent open --leg east bob note.json --leg west bob note.json
quipu intent send open.intent --key bob.key --until decided

export QUIPU_NETWORK=net
quipu network up --shards 1 --nodes 1 --detach
for number in {1..20}; do quipu tx put "key-$number" "$number"; done
quipu shard add
printf '{"op": "put", "key": "key-%s", "value": "again"}\n' {1..20} | paste -sd, | sed 's/.*/[&]/' | quipu tx apply -
quipu get key-1 --proof --out key.proof

for ledger in "${ledgers[@]}"; do quipu archive create "$ledger" --to "$ledger/archive" --network "$ledger"; done
stop
for ledger in "${ledgers[@]}"; do quipu export "$ledger/node1" --out "$ledger/chain.export"; done
cp net/genesis.toml .
mkdir -p "$out"
tar -czf "$out/format-2.tar.gz" --owner=0 --group=0 --exclude='node.log' --exclude='LOG*' --exclude='*.pid' \
    --exclude=scrub --exclude='*.json' --exclude='*.key' --exclude='OPTIONS-*' --exclude='*.lock' -- *
