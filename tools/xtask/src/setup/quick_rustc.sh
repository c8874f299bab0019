#!/usr/bin/env bash
# Compiles one of our own crates for the quick test tier, or of a release for the upgrade tests. Cargo calls it with
# rustc and rustc's arguments.
#
# LLVM's usual optimisation takes longer than the tests gain from it, and without any, nodes and simulators are slow.
# Most of the gain comes from a few cheap passes, which inline small functions and keep variables in registers.
#
# This needs bash, because dash would drop variables such as CARGO_BIN_EXE_quipu-node.
set -eu

# LLVM's options are not stable. If a new Rust rejects one, remove it: they only save time.
llvm() { printf -- '-Cllvm-args=-%s ' "$@"; }

passes='-Cpasses=function(sroa),cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce'
# Inlining works within a codegen unit. An incremental build keeps its many units, so that it can reuse them.
# With many units, LLVM's fast instruction selector miscompiles rayon's `collect`.
case "$*" in
    *" incremental="*) selector= ;;
    *) passes="$passes -Ccodegen-units=1" selector=$(llvm fast-isel) ;;
esac
none=-Copt-level=0
# LLVM's own thresholds also inline large functions, which takes long and gains little.
light="-Copt-level=0 $passes $(llvm inline{,hint}-threshold=40)"
# Level 1 adds a proper register allocator, for twice the speed. The tests gain little from its other passes.
skipped=$(llvm enable-misched=0 disable-machine-{cse,licm,sink} \
    disable-{cgp,lsr,block-placement,branch-fold,copyprop,early-taildup,tail-duplicate})
medium="-Copt-level=1 -Cno-prepopulate-passes $selector $passes $skipped"

case " $* " in
    *" --crate-type lib "*) kind=library ;;
    # The node's simulator is among its library's tests.
    *"/tests/it/main.rs "* | *" node/src/lib.rs "*) kind=tests ;;
    *) kind=other ;;
esac
case ${CARGO_PKG_NAME-}:$kind in
    :*) exec "$@" ;; # Cargo asks for the compiler's version or settings.
    quipu-crypto:library | quipu-tls:library) options= ;; # Small, and hot in nearly every test.
    quipu-ledger:library | quipu-consensus:library | quipu-consensus:tests | quipu-chord:tests) options=$medium ;;
    quipu-tools:* | *:other) options=$none ;;
    *) options=$light ;;
esac
# Level 0 would turn debug assertions on.
set -- "$@" $options -Cdebug-assertions=off
# Tests start the programs thousands of times, and a position-independent one is relocated at each start.
[ $kind = library ] || set -- "$@" -Crelocation-model=static

# Most libraries and the programs are compiled again with their unit tests, and that build lints the same code.
case $CARGO_PKG_NAME:$kind:${CARGO_BIN_NAME-} in
    quipu-testkit:* | quipu-fixtures:*) ;;
    quipu-*:library:* | quipu-*:*:quipu*) case " $* " in *" --test "*) ;; *) exec "$@" ;; esac ;;
esac
# Clippy is rustc with more lints. A run of its own would parse and type-check every crate a second time.
case $0 in *.clippy) exec clippy-driver "$@" --cap-lints=warn ;; esac
exec "$@"
