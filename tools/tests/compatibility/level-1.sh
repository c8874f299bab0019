# The fixture of protocol level 1 and store format 4. make-fixtures.sh sources this file.
#
# Contents of an archive:
#   genesis.toml, *.key    a network of two organisations and one node; `client` issues EUR to `alice` and `bob`
#   stopped/node1          the node's directory, with the namespaces cash (assets), deeds (owned) and notary (write-once)
#   backup, chain.export   a backup and an export of that chain
#   *.receipt              receipts of a payment, an overdraft and look-alike bytes
#   *.proof                a balance proof, and state proofs of the records that it consists of
#   policy.request         the sent request that added `cash`: upgrade, policy and membership change, signed by both
#   unsent.request         a request for another namespace, signed by acme alone and valid for 100 years
#   refusals.ndjson        the id, height and detail of each refused transaction
#   expected/*.ndjson      as in make-fixtures.sh

numbers=(1)
# The record key of alice's account in EUR.
alice_balance=010005616c6963650003455552
# Later versions may reword the words for an instruction.
without_prose='del(.. | .text?)'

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

# instruct MEMBER ID ACTION [NAMESPACE]: submits an instruction on EUR with its guards, and prints the result. ACTION is a
# Python value as verify.py encodes it, because `quipu asset` would not send the instructions that must be refused.
# In another namespace than cash, the instruction has no guards.
instruct() {
    python3 -B -c "
import json, sys, time
import verify
from quipu import Client, Failed, put, read_key, require
client, alice, bob = ((('member', name), None) for name in ('client', 'alice', 'bob'))
euro, far, namespace = (client, 2, None), int(time.time() + $century_hours * 3600) * 1000, '${4:-cash}'
key = verify.encode(verify.InstructionId, (('member', '$1'), '$2'))
value = verify.encode(verify.Instruction, ('EUR', $3))
record = verify.encode(verify.RecordKey, ('asset', 'EUR'))
guards = [
    require('policy/cash', {'value': verify.encode(verify.Policy, 'assets')}, 'quipu.system'),
    require(record, {'value': verify.encode(verify.Definition, euro)}, 'cash.balance'),
]
try:
    node = Client('http://$(address 1)', key=read_key('$1.key'))
    print(json.dumps(node.submit(put(key, value, namespace), *guards * (namespace == 'cash'))))
except Failed as failed:
    print(json.dumps(failed.result))
    sys.exit(6)"
}

# refuse DETAIL COMMAND...: runs a command whose transaction a policy must refuse, and saves its result as DETAIL.json.
refuse() {
    local id
    expect_exit 6 "${@:2}" > "$scratch/$1.json"
    id=$(jq --raw-output .id "$scratch/$1.json")
    jq --compact-output --arg detail "$1" '{id, height, detail: $detail}' "$scratch/$1.json" >> refusals.ndjson
    record content 0 "$without_prose" tx show "$id"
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
    instruct client define "('define', euro)"
    for name in alice bob; do instruct $name account "('open', $name)"; done
    instruct client issue "('transfer', (client, alice, 10000))"
    refuse insufficient_funds instruct bob overdraft "('transfer', (bob, alice, 1))"
    instruct alice invoice-17 "('transfer', (alice, bob, 1250))" > "$scratch/payment.json"
    refuse not_owner instruct bob theft "('transfer', (alice, bob, 100))"
    refuse id_used instruct alice invoice-17 "('transfer', (alice, bob, 1250))"
    for id in posted voided open; do instruct alice $id "('hold', ((alice, bob, 500), far))"; done
    instruct bob post "('post', ('posted', (alice, bob, 400)))"
    instruct bob void "('void', ('voided', alice, bob))"
    instruct alice look-alike "('transfer', (alice, bob, 100))" default > "$scratch/look-alike.json"
}

write_keys() {
    quipu tx put contract hash --namespace notary
    refuse already_written quipu tx put contract other --namespace notary
    quipu tx put plot deed --namespace deeds --key alice.key
    quipu owner transfer plot --to bob --namespace deeds --key alice.key
    refuse not_owner quipu tx put plot mine --namespace deeds --key alice.key
}

record_level_1_content() {
    local height paid_at
    wait_until_converged
    height=$(quipu block show | jq --raw-output .height)
    paid_at=$(jq --raw-output .height "$scratch/payment.json")
    record content 0 "$without_prose" watch --from 0 --limit $((height + 1))
    for namespace in cash cash.balance deeds deeds.owner notary quipu.system; do
        record content 0 'del(.height)' scan --namespace $namespace
    done
    record content 0 . scan --namespace cash.balance --at "$paid_at"
    record content 0 'del(.height)' history plot --namespace deeds.owner
    record content 0 'del(.height)' history --hex $alice_balance --namespace cash.balance
    record content 0 . asset balance alice --asset EUR --namespace cash --at "$paid_at"
    record content 0 'del(.height)' asset statement alice --asset EUR --namespace cash
}

save_level_1_files() {
    cp "$scratch/insufficient_funds.json" "$scratch/overdraft.json"
    for name in payment overdraft look-alike; do
        quipu receipt get "$(jq --raw-output .id "$scratch/$name.json")" --out $name.receipt
        record files 0 "$without_prose" receipt verify $name.receipt --genesis genesis.toml
    done
    quipu asset balance alice --asset EUR --namespace cash --proof --out balance.proof
    quipu get --hex $alice_balance --namespace cash.balance --proof --out record.proof
    expect_exit 4 quipu get --hex $alice_balance --namespace cash.balance --proof --at 1 --out early.proof
    quipu get policy/cash --namespace quipu.system --proof --out policy.proof
    quipu get --hex 0003455552 --namespace cash.balance --proof --out definition.proof
    for name in balance record; do
        record files 0 "$without_prose" proof verify $name.proof --genesis genesis.toml
    done
    quipu namespace add later --policy write-once --writers everyone --administrator acme.key \
        --sign unsent.request --expires-in ${century_hours}h
    for name in policy unsent; do record files 0 'del(.changes, .warnings)' request show $name.request; done
}

create_level_1_fixture() {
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
