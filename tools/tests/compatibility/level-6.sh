# The fixture of protocol level 6. make-fixtures.sh sources this file.
#
# Contents of an archive:
#   genesis.toml, *.key    as in level-1.sh
#   stopped/node1          the node's directory. `bob` has drawn 30.00 of an allowance of 50.00 on the account of `alice`.
#                          `deeds` has a rule on claims, and one on transactions that takes a fee of 1.00 for a write.
#   backup, chain.export   a backup and an export of that chain
#   archive                an archive of it
#   draw.receipt           the receipt of the draw
#   expected/*.ndjson      as in make-fixtures.sh

source "$here/level-1.sh"

write_rule_files() {
    cat > "$scratch/deeds.toml" << 'END'
[rule.claimed]
on = ["claim", "hand-over"]
check = "op == 'claim' && key.matches('^(?:[a-z0-9_-]{1,256})$') && sha256(memo.lowerAscii()) == sha256('deed')"
message = "Claim a deed with the memo `deed`, and keep it."

[rule.fee]
on = ["transaction"]
check = """changes('deeds', '').map(c, c.key).distinct().map(k, 100).sum()
  == paid('cash', 'EUR', {'owner': 'member:client', 'label': null}, 'fee')"""
message = "A deed costs 1.00."
END
    echo 'rule.small = { on = ["allow"], check = "new.limit <= 5000", message = "At most 50.00." }' > "$scratch/cash.toml"
}

create_level_6_fixture() {
    create_level_1_genesis
    write_rule_files
    start_nodes
    local eur=(--asset EUR --namespace cash)
    quipu namespace add cash --policy assets --writers everyone "${administrators[@]}"
    quipu namespace add deeds --policy owned --writers everyone "${administrators[@]}"
    for name in cash deeds; do quipu rules set "$scratch/$name.toml" --namespace $name "${administrators[@]}"; done
    quipu asset define EUR --decimals 2 --namespace cash
    for name in alice bob; do quipu asset open "${eur[@]}" --key $name.key; done
    quipu asset issue 100 --to alice "${eur[@]}"
    for name in bob client; do
        quipu asset allow 50 --spender $name --deadline ${century_hours}h "${eur[@]}" --key alice.key
    done
    quipu asset allow --revoke --spender client "${eur[@]}" --key alice.key
    quipu asset draw 30 --from alice --to bob "${eur[@]}" --key bob.key > "$scratch/draw.json"
    expect_exit 6 quipu tx put plot 1 --namespace deeds --key bob.key
    quipu tx apply - --memo DEED --key bob.key << 'END'
[{"op": "put", "namespace": "deeds", "key": "plot", "value": "1"},
 {"op": "transfer", "namespace": "cash", "asset": "EUR", "amount": "1", "to": "client", "id": "fee"}]
END

    wait_until_converged
    for name in deeds cash.balance quipu.system; do record content 0 'del(.height)' scan --namespace $name; done
    record content 0 '{rules}' rules show --namespace deeds
    quipu receipt get "$(jq --raw-output .id "$scratch/draw.json")" --out draw.receipt
    record files 0 "$without_prose" receipt verify draw.receipt --genesis genesis.toml
    save_backup
    stop_nodes TERM
    save_nodes stopped
    quipu export live/node1 --out chain.export
    record export 0 'del(.unchecked)' verify chain.export --genesis genesis.toml
    quipu archive create live/node1 --to archive --segment-blocks 8
    record files 0 'del(.unchecked)' audit archive --genesis genesis.toml
    rm -r live
}
