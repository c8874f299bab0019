# The fixture of protocol level 5. make-fixtures.sh sources this file.
#
# Contents of an archive:
#   genesis.toml, *.key    as in level-1.sh
#   stopped/node1          the node's directory. `default` and `cash` have rules, which have refused three writes.
#                          `alice` has written the invoices 1 and 2, and `bob` has approved the first.
#   backup, chain.export   a backup and an export of that chain
#   archive                an archive of it, whose later segments start from a chain context with rules
#   invoices.toml          the rule file of `default`, with a test
#   rules.request          the sent request that upgraded the chain from level 1 and set those rules
#   refused.receipt        the receipt of a refused write
#   expected/*.ndjson      as in make-fixtures.sh

source "$here/level-1.sh"

write_rule_files() {
    cat > invoices.toml << 'END'
[rule.well-formed]
prefix = "invoice/"
on = ["create"]
check = """key.matches('^invoice/[0-9]{1,6}$') && unix_ms(new.date) < time
  && new.amount * decimal('1.2') <= get('default', 'limit')"""
message = "An invoice has a number and a past date, and is within the limit."

[rule.four-eyes]
prefix = "invoice/"
check = "new.by == (op == 'create' ? [] : old.by.filter(name, name != sender.member)) + [sender.member]"
message = "Each member signs an invoice in their own name."

[[test]]
name = "above the limit"
key = "invoice/1"
new = { amount = 12.51, date = "2020-02-29", by = ["alice"] }
sender = { member = "alice" }
time = 2021-01-01
state = [{ key = "limit", value = "15" }]
expect = "well-formed"
END
    cat > "$scratch/cash.toml" << 'END'
[rule.limit]
check = "!has(new.amount) || new.amount <= 10000"
message = "A payment is at most 100.00."
END
}

# invoice MEMBER NUMBER SIGNERS [OPTION...]
invoice() {
    quipu tx put "invoice/$2" "{\"amount\": 12.50, \"date\": \"2020-02-29\", \"by\": [$3]}" --key "$1.key" "${@:4}"
}

create_level_5_fixture() {
    create_level_1_genesis
    write_rule_files
    start_nodes
    quipu tx put limit 15
    quipu namespace add cash --policy assets --writers everyone "${administrators[@]}"
    quipu rules set invoices.toml --namespace default "${administrators[@]}" \
        --sign rules.request --expires-in ${century_hours}h
    quipu request send rules.request
    quipu rules set "$scratch/cash.toml" --namespace cash "${administrators[@]}"
    record files 0 'del(.changes, .warnings)' request show rules.request
    record files 0 'del(.warnings)' rules test invoices.toml

    quipu asset define EUR --decimals 2 --namespace cash
    instruct alice open "('open', alice)"
    instruct client issue "('transfer', (client, alice, 10000))"
    refuse rule_failed instruct client large "('transfer', (client, alice, 10001))"
    for number in 1 2; do invoice alice $number '"alice"'; done
    invoice bob 1 '"alice", "bob"'
    refuse rule_failed invoice alice 2 '"alice", "bob"'
    invoice alice 3 '"alice"' --offline --save "$scratch/$format.signed"
    refuse undeclared_read quipu tx submit "$scratch/$format.signed"

    wait_until_converged
    local refused
    refused=$(jq --raw-output .id "$scratch/rule_failed.json")
    for namespace in default cash.balance quipu.system; do record content 0 'del(.height)' scan --namespace $namespace; done
    record content 0 '{rules}' rules show --namespace default
    record content 0 '{verdict, rule, steps, budget}' rules explain "$refused"
    quipu receipt get "$refused" --out refused.receipt
    record files 0 "$without_prose" receipt verify refused.receipt --genesis genesis.toml
    save_backup
    stop_nodes TERM
    save_nodes stopped
    quipu export live/node1 --out chain.export
    record export 0 'del(.unchecked)' verify chain.export --genesis genesis.toml
    quipu archive create live/node1 --to archive --segment-blocks 8
    record files 0 'del(.unchecked)' audit archive --genesis genesis.toml
    rm -r live refusals.ndjson
}
