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

first=${line%%:*}
group=$object.cc
if [ $(((first - 1) % group_size)) -eq 0 ]; then
    # The build script replaces build_version.cc with a file of its own.
    sed -n "$first,$((first + group_size - 1))p" "$sources" |
        sed '/build_version\.cc/d; /^$/d; s/.*/#include "&"/' >"$group"
else
    : >"$group"
fi
for argument; do
    shift
    if [ "$argument" = "$source" ]; then set -- "$@" "$group"; else set -- "$@" "$argument"; fi
done
exec c++ "$@"
