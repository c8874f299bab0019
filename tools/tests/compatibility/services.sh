# The fixture of the files that programs other than the node keep. make-fixtures.sh sources this file. It needs curl.
#
# Contents of an archive:
#   genesis.toml, *.key    as in level-1.sh
#   stopped/node1          the node's directory. It has the private value `price`, which acme and bank may read.
#   vault, *.identity      the vault with that value, and the identities of both organisations. From release 0.5 on,
#                          acme has moved to a post-quantum key.
#   disclosed              the receipt and the opening of that value
#   gateway                a gateway's directory, with gateway.toml and the idempotency key "first"
#   gateway.answer         the gateway's answer to the put of `parcel` under that key
#   mirror.db              an SQLite mirror of the chain
#   expected/*.ndjson      as in make-fixtures.sh

source "$here/level-1.sh"

write_through_gateway() {
    local listen
    listen=$(address 1 4900)
    mkdir gateway
    quipu gateway token add billing --dir gateway --key client.key --namespace default --access write |
        jq --raw-output .token > gateway/token
    # The command stores an absolute path, but tests unpack the archive elsewhere.
    sed -i 's|^key = .*|key = "../client.key"|' gateway/gateway.toml
    quipu gateway --dir gateway --listen "$listen" --retention ${century_hours}h 2> "$scratch/gateway.log" &
    pids+=($!)
    curl --silent --show-error --fail --retry 60 --retry-delay 1 --retry-connrefused --output gateway.answer \
        --request PUT "http://$listen/v1/state/default/parcel" --oauth2-bearer "$(cat gateway/token)" \
        --header 'Idempotency-Key: "first"' --json '{"value": "alice"}'
}

create_services_fixture() {
    create_level_1_genesis
    start_nodes
    local acme=(--vault vault --identity acme.identity) bank=(--vault vault --identity bank.identity --key bob.key)
    quipu private init "${acme[@]}" "${administrators[@]}"
    quipu private init "${bank[@]}"
    echo 412.50 | quipu private put price --value-file - --readers bank "${acme[@]}"
    if [[ $(quipu private init --help) == *--post-quantum* ]]; then
        quipu private init --post-quantum "${acme[@]}"
        quipu private sync "${acme[@]}"
    fi
    quipu private disclose price --out disclosed "${bank[@]}"
    record content 0 '{value, owner, readers}' private get price "${acme[@]}"
    record content 0 '{value, owner, readers}' private get price "${bank[@]}"
    record content 0 '{matched}' receipt verify disclosed/receipt --genesis genesis.toml --file disclosed/opening
    write_through_gateway
    quipu mirror mirror.db
    stop_nodes TERM
    mkdir stopped
    mv live/node1 stopped
    rm -r live
}
