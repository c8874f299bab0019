# The fixture of time proofs, and of sender proofs for a pruned edit. make-fixtures.sh sources this file.
#
# Contents of an archive:
#   genesis.toml           a network of one organisation
#   dated.proof, *.time    the proof of a value at a time, and its time proof
#   attested.receipt       the receipt of a transaction that only requires that value
#   ann.receipt, *.sender  a receipt, and its sender proof with the record of a pruned edit
#   expected/*.ndjson      as in make-fixtures.sh

numbers=(1)

create_evidence_fixture() {
    local before edit id
    for name in acme client ann ann-2; do quipu key generate $name.key; done
    init_node 1
    sed -i 's/^keep_blocks = 0/keep_blocks = 1/' live/node1/node.toml
    quipu genesis organisation acme --administrator acme.key --member client=client.key --member ann=ann.key \
        --node live/node1/node.pub.toml --out acme.toml
    # A node prunes no block that is younger than twice this lifetime.
    quipu genesis new --name evidence --namespace default=everyone --max-lifetime 10s acme.toml
    quipu genesis sign genesis.toml --key acme.key
    cp genesis.toml live/node1/
    start_nodes
    quipu tx put salary 4100 --wait certified
    before=$(date --utc +%FT%T.%3NZ)
    quipu tx put salary 4200 --wait certified
    quipu get salary --at "$before" --proof --out dated.proof
    quipu get salary --receipt attested.receipt

    quipu organisation delegate acme --rotate --administrator acme.key
    quipu member rotate ann ann-2.key --alone --administrator acme.key
    edit=$(quipu tx put after edit | jq --raw-output .height)
    for _ in {1..120}; do
        quipu block show "$edit" 2> "$scratch/stderr" || break
        quipu tx put filler 1
        sleep 1
    done
    id=$(quipu tx put invoice paid --key ann-2.key | jq --raw-output .id)
    quipu receipt get "$id" --out ann.receipt
    [[ $(od -An -N2 -tu1 ann.receipt.sender | xargs) == '160 2' ]] || { echo "the edit was not pruned" >&2; return 1; }
    stop_nodes TERM

    record files 0 . proof verify dated.proof --time-proof dated.proof.time --genesis genesis.toml
    record files 0 . receipt verify attested.receipt --genesis genesis.toml
    record files 0 . receipt verify ann.receipt --sender-proof ann.receipt.sender --genesis genesis.toml
    rm -r live
}
