# The fixture of store formats 5 and 6. make-fixtures.sh sources this file.
#
# Contents of an archive:
#   genesis.toml, *.key    the network of level-1.sh, with one node
#   stopped/node1          the node's directory in format 5 after a clean shutdown, with the index and its cache
#   backup                 a backup of that store
#   killed/node1           the same node in format 6, after an upgrade, more writes and kill -9
#   expected/*.ndjson      as in make-fixtures.sh

source "$here/level-1.sh"

record_store_content() {
    wait_until_converged
    record "$1-content" 0 'del(.height)' scan --limit 1000
    record "$1-content" 0 '{entries}' scan item/ --proof --limit 1000
    record "$1-content" 0 '{entries}' scan item/1 --proof --at "$(jq --raw-output .height "$scratch/filled.json")"
    record "$1-content" 0 'del(.height)' history item/10
}

create_store_5_6_fixture() {
    create_level_1_genesis
    start_nodes
    # One block with several runs of journal entries, and more keys than a leaf of the index holds.
    submit '[put(f"item/{number}", "first") for number in range(150)]'
    quipu tx put greeting hello > "$scratch/filled.json"
    submit '[delete("item/10"), delete("item/11"), put("item/12", "second")]'
    record_store_content stopped
    save_backup
    stop_nodes TERM
    save_nodes stopped
    start_nodes
    quipu namespace add notary --policy write-once --writers everyone "${administrators[@]}"
    submit '[put("item/10", "recreated"), delete("item/13"), put("contract", "hash", "notary")]'
    record_store_content killed
    stop_nodes KILL
    save_nodes killed
    rm -r live
}
