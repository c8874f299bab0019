#!/usr/bin/env bash
# Creates compatibility fixtures with the programs of a release: fixtures/RELEASE-KIND/format-N.tar.gz.
#
# Usage: make-fixtures.sh KIND PROGRAMS RELEASE [FORMAT...]
#   KIND      raft or paxos: three nodes with that engine at level 0, as described below
#             level-1, levels-2-3, level-4, level-5, level-6, level-8, store-5-6, services, evidence or bft: see
#             that script
#   PROGRAMS  folder with the `quipu` and `quipu-node` of that release
#   RELEASE   its abbreviated commit hash
#   FORMAT    chain formats to create (default: 2, the only one for levels-2-3; bft has only 3)
#
# Needs jq, GNU tar, and Python with blake3 and cryptography: the CLI cannot sign deletes or multi-key transactions, so
# the Python client signs those. Put the release's tools/clients/python on PYTHONPATH to use it instead of today's.
#
# To add fixtures for a new chain, store or file format, build the first commit that writes it, run this script with
# that commit as RELEASE, and name the archive in fixture.rs and in the tests that apply to it. Never regenerate a
# committed archive: it stands for data that users already have. The script does not overwrite archives.
#
# Contents of an archive:
#   genesis.toml, *.key    a network of two organisations; clerk.key is encrypted with the passphrase below
#   stopped/node{1,2,3}    node directories after a clean shutdown
#   killed/node{1,2,3}     the same nodes after more writes and kill -9; those writes are only in the write-ahead log
#   backup, chain.export   a backup and an export of the chain in stopped/
#   *.receipt, *.proof     receipts and state proofs
#   *.signed, *.request    signed transactions; membership and recovery requests, valid for 100 years
#   expected/*.ndjson      one line per `quipu` command: its arguments, exit code and JSON output in that release
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
kind=${1:-}
case $kind in
    raft) subnet=0 create=create_fixture ;;
    level-1) subnet=10 create=create_level_1_fixture ;;
    levels-2-3) subnet=20 create=create_levels_2_3_fixture ;;
    paxos) subnet=30 create=create_fixture ;;
    store-5-6) subnet=40 create=create_store_5_6_fixture ;;
    level-4) subnet=50 create=create_level_4_fixture ;;
    level-5) subnet=60 create=create_level_5_fixture ;;
    services) subnet=70 create=create_services_fixture ;;
    level-6) subnet=80 create=create_level_6_fixture ;;
    bft) subnet=90 create=create_bft_fixture ;;
    level-8) subnet=100 create=create_level_8_fixture ;;
    evidence) subnet=110 create=create_evidence_fixture ;;
    *) echo "usage: make-fixtures.sh KIND PROGRAMS RELEASE [FORMAT...]; its first lines list the kinds" >&2; exit 2 ;;
esac
programs=$(cd "${2:?give the folder with the programs}" && pwd)
release=${3:?give the commit of the programs}
formats=("${@:4}")
((${#formats[@]})) || formats=(2)

unset "${!QUIPU_@}"
export PATH="$programs:$PATH" PYTHONPATH="${PYTHONPATH:+$PYTHONPATH:}$here/../../clients/python"
export QUIPU_OUTPUT=json QUIPU_NETWORK=genesis.toml QUIPU_KEY=client.key QUIPU_PASSPHRASE='fixture passphrase'
administrators=(--administrator acme.key --administrator bank.key)
century_hours=876000
numbers=(1 2 3)
pids=()

scratch=$(mktemp -d)
trap '((${#pids[@]} == 0)) || kill -KILL "${pids[@]}"; rm -rf "$scratch"' EXIT

# Runs a command that must exit with the given code.
expect_exit() {
    local expected=$1 code=0
    "${@:2}" 2> "$scratch/stderr" || code=$?
    ((code == expected)) && return
    echo "'${*:2}' exited with $code, expected $expected: $(cat "$scratch/stderr")" >&2
    return 1
}

# record GROUP EXIT FILTER ARGUMENT...: appends a `quipu` command and its result to expected/GROUP.ndjson.
# FILTER is a jq filter that removes fields which change between runs, or which are prose that may be reworded.
# Tests replay the commands of a group concurrently, so no command may depend on another.
record() {
    local group=$1 code=$2 filter=$3 arguments
    shift 3
    arguments=$(printf '%s\n' "$@" | jq --raw-input . | jq --slurp .)
    expect_exit "$code" quipu "$@" |
        jq --compact-output --slurp --argjson arguments "$arguments" --argjson exit "$code" \
            "{arguments: \$arguments, exit: \$exit, output: map($filter)}" >> "expected/$group.ndjson"
}

# Node addresses are part of the signed genesis and cannot be changed later. Each archive therefore gets loopback
# addresses of its own, and a port below the ranges from which other tests draw.
address() {
    echo "127.$((16#${release:0:2} % 254 + 1)).$((subnet + format)).$1:${2:-4700}"
}

init_node() {
    quipu-node init --dir "live/node$1" --name "node$1" --address "$(address "$1")" --listen "$(address "$1")" \
        --operations "$(address "$1" 4800)"
    sed -i "s/127\.0\.0\.1:4700/$(address "$1")/" "live/node$1/node.toml"
    [[ $kind != paxos ]] || sed -i '1a engine = "paxos"' "live/node$1/node.toml"
}

create_genesis() {
    for name in acme bank client guest visitor; do quipu key generate $name.key; done
    quipu key generate clerk.key --encrypt
    for number in 1 2 3 4; do init_node $number; done
    quipu genesis organisation acme --administrator acme.key --member client=client.key:writer \
        --node live/node1/node.pub.toml --node live/node2/node.pub.toml --out acme.toml
    quipu genesis organisation bank --administrator bank.key --member visitor=visitor.key:writer \
        --node live/node3/node.pub.toml --out bank.toml
    quipu genesis new --name compatibility --namespace default=role:writer --namespace audit=organisation:acme \
        acme.toml bank.toml
    # `genesis new` always writes the newest format. An older one is chosen by editing the file before it is signed.
    sed -i "s/^format = .*/format = $format/" genesis.toml
    for name in acme bank; do quipu genesis sign genesis.toml --key $name.key; done
    for number in 1 2 3; do cp genesis.toml live/node$number/; done
}

# wait_for FILTER ARGUMENT...: repeats a `quipu` command until the jq filter is true of its output.
wait_for() {
    for _ in {1..300}; do
        quipu "${@:2}" 2> "$scratch/stderr" | jq --exit-status "$1" && return
        sleep 0.05
    done
    echo "'${*:2}' did not reach $1: $(cat "$scratch/stderr")" >&2
    return 1
}

# Waits until the nodes have executed and certified the same tip. The leader appends one empty block after
# the last write, so the chain is complete only when it ends without transactions.
wait_until_converged() {
    local converged='.nodes | any(.role == "leader") and (map(.tip) | unique | length == 1)
        and all(.height != null and .executed == .height and .certified == .height)'
    wait_for "$converged" network status
    wait_for '.transactions == []' block show
    wait_for "$converged" network status
}

start_nodes() {
    for number in "${numbers[@]}"; do
        quipu-node run --dir "live/node$number" 2>> "$scratch/node$number.log" &
        pids+=($!)
    done
    wait_until_converged
}

stop_nodes() {
    wait_until_converged
    kill "-$1" "${pids[@]}"
    for pid in "${pids[@]}"; do wait "$pid" 2> /dev/null || [[ $1 == KILL ]]; done
    pids=()
}

# Submits one transaction, given as a Python list of operations, and waits until it is certified.
submit() {
    python3 -B -c "
from quipu import Client, delete, put, read_key, require
Client('http://$(address 1)', key=read_key('client.key')).submit(*$1, memo='from Python', wait='certified')"
}

write_first_term() {
    quipu tx put greeting hello --memo 'first write' > "$scratch/applied.json"
    quipu tx put greeting 'hello again' --if-value hello --save single.signed
    expect_exit 6 quipu tx put greeting 'never stored' --if-absent > "$scratch/failed.json"
    quipu tx put --hex 00ff80 fffe0001
    quipu tx put empty ''
    quipu tx put temporary 'deleted later'
    quipu tx put --namespace audit greeting 'same key, other namespace'
    # Large enough to be stored in RocksDB blob files, both as a value and as a block body.
    quipu tx put large "$(printf 'first %.0s' {1..1000})"
    seq 8 | jq --compact-output '{id: "item/\(. % 5)", revision: .}' > "$scratch/items.ndjson"
    quipu tx import "$scratch/items.ndjson" --key id --save batch.signed
    submit '[put("account/a", "100"), put("account/b", "0"), put("opened", "a, b", "audit")]'
}

write_second_term() {
    quipu member add clerk clerk.key --role writer "${administrators[@]}"
    quipu tx put by-visitor 'written before the revocation' --key visitor.key
    quipu member revoke visitor "${administrators[@]}"
    quipu node add live/node4/node.pub.toml "${administrators[@]}"
    quipu node remove node4 "${administrators[@]}"
    quipu tx put greeting 'hello from the clerk' --key clerk.key > "$scratch/after-change.json"
    submit '[require("account/a", {"value": "100"}), put("account/a", "60"), put("account/b", "40")]'
    submit '[delete("temporary"), delete("item/0"), put(b"\x00\xff\x80", b"\x80")]'
}

# Overwrites and deletes keys that are already in table files, and recreates a deleted one.
write_before_kill() {
    quipu tx put greeting 'hello before the crash'
    expect_exit 6 quipu tx put absent 'never stored' --if-present
    quipu tx put large "$(printf 'second %.0s' {1..1000})"
    submit '[delete("item/1"), put("temporary", "recreated"), put(b"\xfe", "only in the write-ahead log")]'
}

# Records every block, and the value and history of every key that the chain has written.
record_content() {
    local group=$1-content height namespace key
    wait_until_converged
    height=$(quipu block show | jq --raw-output .height)
    record "$group" 0 . watch --from 0 --limit $((height + 1))
    for namespace in default audit; do
        record "$group" 0 'del(.height)' scan --namespace $namespace
    done
    record "$group" 0 . scan --at "$(jq --raw-output .height "$scratch/failed.json")"
    for key in greeting empty temporary large by-visitor account/{a,b} item/{0..4}; do
        record "$group" 0 'del(.height)' history "$key"
    done
    for key in greeting opened; do record "$group" 0 'del(.height)' history $key --namespace audit; done
    record "$group" 0 'del(.height)' history --hex 00ff80
    [[ $1 == stopped ]] || record "$group" 0 'del(.height)' history --hex fe
    record "$group" 0 . get greeting
    record "$group" 4 . get item/0
    record "$group" 0 . tx show "$(jq --raw-output .id "$scratch/failed.json")"
    record "$group" 0 . member list
    record "$group" 0 . node list
}

# Copies the node directories to $1, and records what `verify` reports for each.
save_nodes() {
    mkdir "$1"
    for number in "${numbers[@]}"; do
        cp -a "live/node$number" "$1"
        record "$1-verify" 0 'del(.unchecked)' verify "$1/node$number" --genesis genesis.toml
    done
}

save_receipts_and_proofs() {
    for name in applied failed after-change; do
        quipu receipt get "$(jq --raw-output .id "$scratch/$name.json")" --out $name.receipt
        record receipts 0 . receipt verify $name.receipt --genesis genesis.toml
    done
    quipu get greeting --proof --out value.proof
    quipu get greeting --proof --at "$(jq --raw-output .height "$scratch/applied.json")" --out earlier-value.proof
    expect_exit 4 quipu get temporary --proof --out absence.proof
    quipu scan item/ --proof --out scan.proof
    for name in value earlier-value absence scan; do
        record proofs 0 . proof verify $name.proof --genesis genesis.toml
    done
}

save_backup() {
    quipu backup create --node node1 --key acme.key
    mv live/node1/backups/* backup
    record backup 0 'del(.unchecked)' backup verify backup --genesis genesis.toml
}

# Needs stopped nodes: the transaction must not reach the network, and `recover` refuses while a quorum answers.
save_offline_files() {
    expect_exit 5 quipu tx put unsent 'never stored' --save expired.signed --expires-in 1s --timeout 1s
    cp -a live/node3 "$scratch/survivor-$format"
    quipu-node recover --dir "$scratch/survivor-$format" --request recovery.request --hours $century_hours
    record recovery-request 0 'del(.changes)' request show recovery.request
    quipu export live/node1 --out chain.export
    record export 0 'del(.unchecked)' verify chain.export --genesis genesis.toml
    record genesis 0 . genesis check genesis.toml
    record genesis 0 . genesis show genesis.toml
    for name in client clerk; do record keys 0 . key show $name.key; done
}

create_fixture() {
    create_genesis
    start_nodes
    write_first_term
    stop_nodes TERM
    start_nodes
    write_second_term
    save_receipts_and_proofs
    quipu member add guest guest.key --role writer --administrator acme.key \
        --sign membership.request --expires-in ${century_hours}h
    record membership-request 0 'del(.changes)' request show membership.request
    record signed 0 . tx show single.signed
    record signed 0 . tx submit single.signed
    record signed 0 'del(.seconds)' tx submit batch.signed
    record_content stopped
    save_backup
    stop_nodes TERM
    save_nodes stopped
    save_offline_files
    start_nodes
    write_before_kill
    record_content killed
    stop_nodes KILL
    save_nodes killed
    rm -r live
}

[[ $create == create_fixture ]] || source "$here/$kind.sh"

for format in "${formats[@]}"; do
    archive=$here/fixtures/$release-$kind/format-$format.tar.gz
    [[ ! -e $archive ]] || { echo "$archive already exists" >&2; exit 1; }
    mkdir -p "$scratch/$format/expected" "$(dirname "$archive")"
    cd "$scratch/$format"
    $create > /dev/null
    # An archive keeps what git does not: the mode 0600 of key files, and empty folders. RocksDB's diagnostic logs
    # describe the machine, and are never read back.
    tar --create --sort=name --owner=0 --group=0 --numeric-owner --hard-dereference --exclude='LOG*' --exclude=scrub \
        -- * | gzip -9 > "$archive"
    echo "wrote $archive"
done
