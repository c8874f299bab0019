# The fixture of protocol level 4. make-fixtures.sh sources this file.
#
# Contents of an archive:
#   genesis.toml, *.key    as in level-1.sh
#   stopped/node1          the node's directory. `bob` has taken EUR over from `client`, whose account is closed. `alice` is
#                          frozen for debits and nominated, and 2.50 of her payment of 12.50 have been refunded.
#   backup, chain.export   a backup and an export of that chain
#   *.receipt              receipts of a refund, a take-over, and an order with the issuer guard
#   controls.request       the sent request that upgraded the chain from level 1 and allowed controls in `cash`
#   expected/*.ndjson      as in make-fixtures.sh

source "$here/level-1.sh"

# as MEMBER ID COMMAND...: runs an asset command on EUR, and saves its result as ID.json.
as() {
    quipu asset "${@:3}" --id "$2" --asset EUR --namespace cash --key "$1.key" | tee "$scratch/$2.json"
}

create_level_4_fixture() {
    create_level_1_genesis
    start_nodes
    quipu namespace add cash --policy assets --writers everyone "${administrators[@]}"
    quipu asset define EUR --decimals 2 --namespace cash
    for name in alice bob; do as $name open open $name; done
    as client issue issue 100 --to alice
    as alice invoice-17 transfer 12.50 --to bob --memo 'Invoice 17'
    quipu namespace allow-controls cash "${administrators[@]}" --sign controls.request --expires-in ${century_hours}h
    quipu request send controls.request
    record files 0 'del(.changes, .warnings)' request show controls.request

    as bob refund refund invoice-17 2.50
    as client offer set-issuer bob
    as bob takeover accept-issuer
    as client close close client
    as bob freeze freeze alice --debits-only
    as bob order force-transfer 5 --from alice --to bob --memo 'Court order 9'
    as bob offer set-issuer alice
    refuse account_frozen instruct alice stopped "('transfer', (alice, bob, 1))"

    wait_until_converged
    for namespace in cash cash.balance quipu.system; do record content 0 'del(.height)' scan --namespace $namespace; done
    for name in alice bob; do record content 0 'del(.height)' asset statement $name --asset EUR --namespace cash; done
    for name in refund takeover order; do
        quipu receipt get "$(jq --raw-output .id "$scratch/$name.json")" --out $name.receipt
        record files 0 "$without_prose" receipt verify $name.receipt --genesis genesis.toml
    done
    save_backup
    stop_nodes TERM
    save_nodes stopped
    quipu export live/node1 --out chain.export
    record export 0 'del(.unchecked)' verify chain.export --genesis genesis.toml
    rm -r live refusals.ndjson
}
