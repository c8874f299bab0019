#!/bin/bash
# Unpacks and installs the files of a release in the current, empty folder. The arguments are the paths of the files.
# $CHECKOUT is the repository, and $LOCAL_PATHS lists folders of this machine, one on each line.
# $COMPILED_EXAMPLE is the compiled hello.ts of the TypeScript client.
set -euo pipefail
trap 'echo "failed: $BASH_COMMAND"' ERR
tarball=$1 debian=$2 wheel=$3 npm=$4 chart=$5 sbom=$6
unset PYTHONPATH "${!QUIPU_@}"

(cd "$(dirname "$tarball")" && sha256sum --check --strict SHA256SUMS)
test "$(wc -l <"$(dirname "$tarball")/SHA256SUMS")" -eq $#

mkdir -p files/tarball
tar -xf "$tarball" -C files/tarball --strip-components=1
dpkg-deb --raw-extract "$debian" files/debian
python3 -m zipfile --extract "$wheel" files/wheel
tar -xf "$npm" -C files
tar -xf "$chart" -C files
cp "$sbom" files
gunzip --recursive files/tarball/share/man files/debian/usr/share/man
for program in quipu quipu-node; do
    cmp "files/tarball/bin/$program" "files/debian/usr/bin/$program"
    sections=$(readelf --section-headers "files/tarball/bin/$program")
    [[ $sections != *.symtab* ]]
    test -s "files/tarball/share/man/man1/$program.1"
done
grep -q mdbook-searchbar files/tarball/manual/index.html
cmp files/{tarball,debian/usr/share/doc/quipu}/licenses/THIRD-PARTY.txt

# The programs are not searched: their panic messages name the source files of dependencies.
{
    echo "$LOCAL_PATHS"
    echo "${CARGO_HOME:-$HOME/.cargo}"
    npm config get registry
    python3 -m pip config list | sed -n "s/.*index-url='\(.*\)'/\1/p"
} | sed 's,/*$,,; /^$/d' >local-names
if grep --recursive --binary-files=without-match --files-with-matches -wFf local-names files; then
    echo "the files above name a folder or a package registry of this machine"
    exit 1
fi

helm lint --strict "$chart"
for values in "$CHECKOUT"/node/packaging/helm/quipu/ci/*-values.yaml; do
    helm template trial "$chart" --values "$values" >rendered.yaml
    grep -q '^kind: StatefulSet' rendered.yaml
done

python3 -m venv --without-pip venv
python3 -m pip --python venv/bin/python install --quiet "$wheel"
echo '{}' >package.json
npm install --prefer-offline --loglevel=error --no-audit --no-fund "$npm"
node -e 'assert.equal(require("quipu-client/package.json").scripts, undefined)'

files/tarball/bin/quipu network up --nodes 1 --dir net --detach >started
api=$(grep -om1 'http://[0-9.:]*' started)
network=$(sed -n 's/^network //p' started)
cp "$CHECKOUT/tools/clients/python/hello.py" .
venv/bin/python hello.py "$api" "$network" | grep -x 'proven: True'
cp "$COMPILED_EXAMPLE" hello.mjs
node hello.mjs "$api" "$network" | grep -x 'proven: true'
echo "   the chart renders, and both installed clients wrote to a node and verified a receipt"
