# The fixture of protocol level 1 and store format 4. `make-fixtures.sh --level-1` sources this file.
#
# Contents of an archive:
#   commit                 the commit whose programs wrote it
#   genesis.toml, *.key    a network of two organisations and one node; `client` issues EUR to `alice` and `bob`
#   stopped/node1          the node's directory, with the namespaces cash (assets), deeds (owned) and notary (write-once)
#   backup, chain.export   a backup and an export of that chain
#   *.receipt, *.proof     receipts of a payment, an overdraft and look-alike bytes, and the proof of a balance
#   policy.request         the sent request that added `cash`: upgrade, policy and membership change, signed by both
#   unsent.request         a request for another namespace, signed by acme alone and valid for 100 years
#   refusals.ndjson        the id, height and detail of each refused transaction
#   expected/*.ndjson      as in make-fixtures.sh

numbers=(1)

create_level_1_genesis() {
    for name in acme bank client alice bob; do quipu key generate $name.key; done
    init_node 1
    quipu genesis organisation acme --administrator acme.key --member client=client.key --member alice=alice.key \
        --node live/node1/node.pub.toml --out acme.toml
    quipu genesis organisation bank --administrator bank.key --member bob=bob.key --out bank.toml
    quipu genesis new --name level-1 --namespace default=everyone acme.toml bank.toml
    sed -i "s/^format = .*/format = $format/" genesis.toml
    for name in acme bank; do quipu genesis sign genesis.toml --key $name.key; done
    cp genesis.toml live/node1/
}

# as MEMBER ARGUMENT...: runs a `quipu asset` command on EUR.
as() {
    quipu asset "${@:2}" --asset EUR --namespace cash --key "$1.key"
}

# refuse DETAIL ARGUMENT...: runs `quipu tx put`, which a policy must refuse, and saves the receipt as DETAIL.receipt.
refuse() {
    local id
    expect_exit 6 quipu tx put "${@:2}" > "$scratch/refused.json"
    jq --compact-output --exit-status --arg detail "$1" 'select(.detail == $detail) | {id, height, detail}' \
        "$scratch/refused.json" >> refusals.ndjson
    id=$(jq --raw-output .id "$scratch/refused.json")
    record content 0 . tx show "$id"
    [[ $1 != insufficient_funds ]] || quipu receipt get "$id" --out overdraft.receipt
}

# The key and the value of a transfer of 127 cents or fewer, in hex: transfer_bytes ID PAYER PAYEE CENTS.
# `quipu asset` would not send most of the instructions that must be refused.
transfer_bytes() {
    name() { printf '%02x' ${#1}; printf %s "$1" | od -An -tx1 | tr -d ' \n'; }
    printf '00%s%s %s0200%s0000%s00%02x' "$(name "$2")" "$(name "$1")" "$(name EUR)" "$(name "$2")" "$(name "$3")" "$4"
}

add_policies() {
    quipu tx put greeting 'written at level 0'
    quipu namespace add cash --policy assets --writers everyone "${administrators[@]}" \
        --sign policy.request --expires-in ${century_hours}h
    quipu request send policy.request
    quipu namespace add deeds --policy owned --writers everyone "${administrators[@]}"
    quipu namespace add notary --policy write-once --writers everyone "${administrators[@]}"
}

write_assets() {
    quipu asset define EUR --decimals 2 --namespace cash
    for name in alice bob; do as $name open $name; done
    as client issue 100 --to alice
    refuse insufficient_funds --namespace cash --key bob.key --hex $(transfer_bytes overdraft bob alice 1)
    as alice transfer 12.50 --from alice --to bob --id invoice-17 > "$scratch/payment.json"
    refuse not_owner --namespace cash --key bob.key --hex $(transfer_bytes theft alice bob 100)
    refuse id_used --namespace cash --key alice.key --hex $(transfer_bytes invoice-17 alice bob 100)
    for id in posted voided open; do as alice hold 5 --from alice --to bob --id $id --for ${century_hours}h; done
    as bob post posted --from alice --amount 4
    as bob void voided --from alice
    quipu tx put --key alice.key --hex $(transfer_bytes look-alike alice bob 100) > "$scratch/look-alike.json"
}

write_keys() {
    quipu tx put contract hash --namespace notary
    refuse already_written contract other --namespace notary
    quipu tx put plot deed --namespace deeds --key alice.key
    quipu owner transfer plot --to bob --namespace deeds --key alice.key
    refuse not_owner plot mine --namespace deeds --key alice.key
}

record_level_1_content() {
    local height paid_at
    wait_until_converged
    height=$(quipu block show | jq --raw-output .height)
    paid_at=$(jq --raw-output .height "$scratch/payment.json")
    record content 0 . watch --from 0 --limit $((height + 1))
    for namespace in cash cash.balance deeds deeds.owner notary quipu.system; do
        record content 0 'del(.height)' scan --namespace $namespace
    done
    record content 0 . scan --namespace cash.balance --at "$paid_at"
    record content 0 . history plot --namespace deeds.owner
    for name in alice bob client; do
        record content 0 'del(.height)' asset statement $name --asset EUR --namespace cash
    done
    record content 0 . asset balance alice --asset EUR --namespace cash --at "$paid_at"
}

save_level_1_files() {
    quipu receipt get "$(jq --raw-output .transaction "$scratch/payment.json")" --out payment.receipt
    quipu receipt get "$(jq --raw-output .id "$scratch/look-alike.json")" --out look-alike.receipt
    for name in payment overdraft look-alike; do
        record files 0 "$without_prose" receipt verify $name.receipt --genesis genesis.toml
    done
    as alice balance alice --proof --out balance.proof
    record files 0 "$without_prose" proof verify balance.proof --genesis genesis.toml
    quipu namespace add later --policy write-once --writers everyone --administrator acme.key \
        --sign unsent.request --expires-in ${century_hours}h
    for name in policy unsent; do record files 0 'del(.changes)' request show $name.request; done
}

without_prose=.

create_level_1_fixture() {
    mkdir expected
    echo "$release" > commit
    create_level_1_genesis
    start_nodes
    add_policies
    write_assets
    write_keys
    record_level_1_content
    save_level_1_files
    save_backup
    stop_nodes TERM
    save_nodes stopped
    quipu export live/node1 --out chain.export
    record export 0 'del(.unchecked)' verify chain.export --genesis genesis.toml
    rm -r live
}
