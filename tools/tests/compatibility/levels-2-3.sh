# The fixture of protocol levels 2 and 3, archives and archive peers. make-fixtures.sh sources this file.
#
# Contents of an archive:
#   east, west             two linked ledgers at level 2. They have a committed payment, a refused intent, a local one,
#                          and one that is decided but still in doubt on both
#   net/shard1, shard2     two shards at level 3 with the keys key-1 to key-200. The removal of shard2 was interrupted
#   genesis.toml, *.key    the genesis of shard1, and the keys of all four ledgers
#   LEDGER/node1, LEDGER/chain.export, LEDGER/archive    each ledger's only node, an export and an archive
#   peer{1,2,3}            the directories of the archive peers to which the node of east archives
#   *.intent, *.receipt    the intents, and the receipts of their decisions
#   key.proof              the proof of a sharded key
#   expected/*.ndjson      as in make-fixtures.sh
#
# The older fixtures/levels-2-3 has neither keys nor peers. Its shards have completed a move instead.

ledgers=(east west net/shard1 net/shard2)

# start_ledger DIR NUMBER [SETTINGS]: founds a ledger of one node. `network up` would choose a random address.
start_ledger() {
    quipu-node init --dir "$1/node1" --name node1 --address "$(address "$2")" --listen "$(address "$2")" \
        --operations "$(address "$2" 4800)"
    sed -i "s/127\.0\.0\.1:4700/$(address "$2")/" "$1/node1/node.toml"
    printf '%b' "${3:-}" >> "$1/node1/node.toml"
    quipu genesis organisation acme --administrator administrator.key --member client=client.key --member bob=bob.key \
        --node "$1/node1/node.pub.toml" --out "$scratch/$2.toml"
    quipu genesis new --name "${1#net/}" "$scratch/$2.toml" --out "$1/genesis.toml"
    quipu genesis sign "$1/genesis.toml" --key administrator.key
    cp "$1/genesis.toml" "$1/node1/"
    cp administrator.key client.key "$1"
    quipu-node run --dir "$1/node1" 2>> "$scratch/node$2.log" &
    pids+=($!)
    QUIPU_NETWORK=$1 wait_until_converged
}

start_peers() {
    local own join=()
    for number in 1 2 3; do
        own=$(address 1$number)
        quipu-node archive-peer --dir peer$number --genesis east/genesis.toml --key client.key --index $number \
            --address "$own" --listen "$own" --max-size 1GiB --segment-blocks 16 --interval-ms 100 "${join[@]}" \
            2>> "$scratch/peer$number.log" &
        pids+=($!)
        join=(--join "$(address 11)")
    done
}

# intent NAME LEG-OPTIONS...: writes NAME.intent, and signs it as bob.
intent() {
    quipu intent new "$1.intent" "${@:2}"
    quipu intent sign "$1.intent" --key bob.key
}

write_intents() {
    local pay=$scratch/pay.json once=$scratch/once.json note=$scratch/note.json
    quipu link add west --both
    quipu namespace add cash --policy assets --writers everyone
    quipu asset define EUR --decimals 2 --namespace cash --key bob.key
    quipu asset open client --asset EUR --namespace cash
    echo '[{"op": "issue", "namespace": "cash", "asset": "EUR", "amount": "5", "to": "client"}]' > "$pay"
    echo '[{"op": "require", "key": "once", "absent": true}, {"op": "put", "key": "once", "value": "1"}]' > "$once"
    echo '[{"op": "put", "key": "note", "value": "1"}]' > "$note"

    intent paid --leg east bob "$pay" --leg west bob "$once"
    quipu intent sign paid.intent
    quipu intent send paid.intent
    intent refused --leg east bob "$note" --leg west bob "$once"
    expect_exit 6 quipu intent send refused.intent
    intent local --leg east bob "$once"
    quipu intent send local.intent
    intent open --leg east bob "$note" --leg west bob "$note"
    quipu intent send open.intent --until decided
}

write_shards() {
    quipu shard init net/shard2
    seq 200 | jq --compact-output '{id: "key-\(.)"}' > "$scratch/keys.ndjson"
    quipu tx import "$scratch/keys.ndjson" --key id
    seq 20 | jq --slurp 'map({op: "put", key: "key-\(.)", value: "again"})' | quipu tx apply -
    quipu get key-1 --proof --out key.proof
    quipu shard remove shard2 --ledger net/shard2 &
    wait_for '.shards[] | select(.name == "shard2") | .buckets | tonumber < 1900' shard list
    kill -KILL $!
    wait $! 2> /dev/null || true
}

record_ledger() {
    local height
    wait_until_converged
    height=$(quipu block show | jq --raw-output .height)
    record content 0 'del(.. | .text?)' watch --from 0 --limit $((height + 1)) --network "$1"
    record content 0 'del(.height)' link list --network "$1"
    record content 0 'del(.height)' intent list --network "$1"
    quipu archive create "$1" --to "$1/archive" --segment-blocks 16
}

create_levels_2_3_fixture() {
    local ring=ring://$(address 11) height
    for name in administrator client bob; do quipu key generate $name.key; done
    start_ledger east 1 "\n[archive]\nplace = \"$ring\"\ninterval_seconds = 1\n"
    start_ledger west 2
    start_ledger net/shard1 3
    start_ledger net/shard2 4
    cp net/shard1/genesis.toml .
    start_peers
    QUIPU_NETWORK=east write_intents
    QUIPU_NETWORK=net/shard1 write_shards
    for ledger in "${ledgers[@]}"; do QUIPU_NETWORK=$ledger record_ledger "$ledger"; done
    record content 0 . shard list
    record content 0 'del(.height)' asset statement client --asset EUR --namespace cash --network east

    height=$(quipu block show --network east | jq .height)
    wait_for ".ok and .last == $height and (.peers | length == 3)" archive status "$ring" --genesis east/genesis.toml
    record ring 0 'del(.unchecked)' verify "$ring" --genesis east/genesis.toml
    stop_nodes TERM
    for ledger in "${ledgers[@]}"; do quipu export "$ledger/node1" --out "$ledger/chain.export"; done
}
