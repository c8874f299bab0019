#!/bin/sh
# Stands in for `c++` while cargo builds, and compiles RocksDB's source files in groups (a unity build).
#
# Most of the time that a compiler spends on a RocksDB file goes into headers that all the files share. A group parses
# them once. The first file of a group is replaced by the whole group, and each of the others by an empty file, so the
# build script of librocksdb-sys gets every object file that it expects. Any other call passes through unchanged.
set -eu

# Larger groups are only a little faster, and need more memory.
group_size=20
# The build script runs in the folder of librocksdb-sys, and compiles the files that are listed here.
sources=rocksdb_lib_sources.txt
# Features that Quipu does not call. The linker would discard them. If it reports an undefined symbol of one, take that
# feature off this list, and run `cargo xtask setup`.
unused='agg_merge|backup|blob_db|cache_dump|cassandra|env_mirror|persistent_cache|secondary_index|simulator_cache'
unused="^utilities/($unused|sorted_run_builder|transactions/(lock|optimistic|pessimistic|transaction|write))"
unused="$unused|^tools/|^test_util/transaction"
# This header includes most of the others, so it is precompiled.
shared_header=db/db_impl/db_impl.h

# Take this script off the PATH. Otherwise `c++` below, or a ccache behind it, would call the script again.
PATH=$(IFS=:; for folder in $PATH; do cmp -s "$folder/c++" "$0" || printf '%s:' "$folder"; done)
PATH=${PATH%:}

source= object= previous=
for argument; do
    case $previous in -c) source=$argument ;; -o) object=$argument ;; esac
    previous=$argument
done
if [ ! -f "$sources" ] || ! line=$(grep -nxF -- "${source#rocksdb/}" "$sources"); then
    exec c++ "$@"
fi

# Keep only the options.
for argument; do
    shift
    case $argument in -c | -o | "$source" | "$object") ;; *) set -- "$@" "$argument" ;; esac
done
first=${line%%:*}
if [ $(((first - 1) % group_size)) -ne 0 ]; then
    exec c++ "$@" -x c++ -c /dev/null -o "$object"
fi

# The compiler's heap uses huge pages, if the kernel offers them.
export GLIBC_TUNABLES="${GLIBC_TUNABLES:-glibc.malloc.hugetlb=1}"
# GCC collects no garbage until its heap reaches 1 GiB. Clang ignores the option.
set -- --param=ggc-min-heapsize=1048576 "$@"
# The first group precompiles the header. A group that starts before that has finished does without it.
header=$(dirname "$object")/precompiled.h
if [ "$first" -eq 1 ]; then
    echo "#include \"$shared_header\"" >"$header"
    c++ "$@" -x c++-header -c "$header" -o "$header.new"
    mv "$header.new" "$header.gch"
fi
if [ -f "$header.gch" ]; then set -- -include "$header" "$@"; fi

# The build script replaces build_version.cc with a file of its own.
sed -n "$first,$((first + group_size - 1))p" "$sources" |
    grep -Ev "$unused|build_version\.cc|^\$" | sed 's/.*/#include "&"/' >"$object.cc"
exec c++ "$@" -c "$object.cc" -o "$object"
