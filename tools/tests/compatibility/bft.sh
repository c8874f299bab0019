# The fixture of chain format 3 and protocol level 7. make-fixtures.sh sources this file.
#
# Contents of an archive:
#   genesis.toml, *.key    a BFT network of four voters at level 7. The membership has changed once since it was linked.
#   killed/node{1,2,3,4}   its node directories after kill -9, with their locks
#   backup, chain.export   a backup and an export of that chain
#   archive                an archive of it
#   applied.receipt        the receipt of a put, and value.proof the state proof of its key
#   raft                   a Raft ledger of one node at level 7, with its own chain.export. Both are linked to each other.
#   done.intent            an intent that `raft` has decided, and that has committed on both
#   open.intent            an intent that the BFT ledger has decided to commit, and that neither has finished
#   expected/*.ndjson      as in make-fixtures.sh

source "$here/levels-2-3.sh"

formats=(3)
numbers=(1 2 3 4)

create_bft_genesis() {
    for name in acme bank administrator client bob guest; do quipu key generate $name.key; done
    for number in "${numbers[@]}"; do init_node "$number"; done
    quipu genesis organisation acme --administrator acme.key --member client=client.key \
        --node live/node1/node.pub.toml --node live/node2/node.pub.toml --out "$scratch/acme.toml"
    quipu genesis organisation bank --administrator bank.key --member bob=bob.key \
        --node live/node3/node.pub.toml --node live/node4/node.pub.toml --out "$scratch/bank.toml"
    quipu genesis new --name bft --engine bft --namespace default=everyone "$scratch"/{acme,bank}.toml
    for name in acme bank; do quipu genesis sign genesis.toml --key $name.key; done
    for number in "${numbers[@]}"; do cp genesis.toml "live/node$number/"; done
}

write_mixed_intents() {
    quipu link add raft "${administrators[@]}"
    quipu link add genesis.toml --name bft --network raft
    quipu member add guest guest.key "${administrators[@]}"
    for name in 'done' open; do
        echo "[{\"op\": \"put\", \"key\": \"$name\", \"value\": \"1\"}]" > "$scratch/$name.json"
    done
    intent 'done' --leg raft bob "$scratch/done.json" --leg genesis.toml bob "$scratch/done.json"
    quipu intent send done.intent
    intent open --leg genesis.toml bob "$scratch/open.json" --leg raft bob "$scratch/open.json"
    quipu intent send open.intent --until decided
}

create_bft_fixture() {
    create_bft_genesis
    start_nodes
    start_ledger raft 5
    quipu network upgrade "${administrators[@]}"
    write_mixed_intents
    quipu tx put greeting hello > "$scratch/applied.json"

    wait_until_converged
    for name in default quipu.system; do record content 0 'del(.height)' scan --namespace $name; done
    quipu receipt get "$(jq --raw-output .id "$scratch/applied.json")" --out applied.receipt
    record files 0 'del(.. | .text?)' receipt verify applied.receipt --genesis genesis.toml
    quipu get greeting --proof --out value.proof
    record files 0 . proof verify value.proof --genesis genesis.toml
    save_backup
    QUIPU_NETWORK=raft wait_until_converged
    stop_nodes KILL
    save_nodes killed
    quipu export live/node1 --out chain.export
    record export 0 'del(.unchecked)' verify chain.export --genesis genesis.toml
    quipu export raft/node1 --out raft/chain.export
    record files 0 'del(.unchecked)' verify raft/chain.export --genesis raft/genesis.toml
    quipu archive create live/node1 --to archive --segment-blocks 8
    record files 0 'del(.unchecked)' audit archive --genesis genesis.toml
    rm -r live
}
