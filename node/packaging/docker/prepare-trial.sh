#!/bin/sh
# Prepares the directory $1 for compose.yaml: creates the trial network and its gateway, unless they exist.
# It also takes a directory that has only the network, from the compose file of release 0.5.
set -eu
"$(dirname "$0")/found.sh" "$1"
cd "$1"

# A published UDP port does not reach a node that listens only on the container's loopback interface.
# The range ends at the first table, so the HTTP listeners stay there.
sed -i '1,/^\[/ s/^listen = "127\.0\.0\.1:/listen = "0.0.0.0:/' node1/node.toml node2/node.toml node3/node.toml

for number in 1 2 3; do
    file=node$number/node.toml
    grep -q '^\[tcp\]' $file || printf '\n[tcp]\nlisten = "0.0.0.0:760%s"\n' $number >>$file
done

if [ ! -d gateway ]; then
    rm -rf gateway.new
    mkdir -m 0700 gateway.new
    cat >gateway.new/gateway.toml <<END
[reads]
urls = ["http://127.0.0.1:7401", "http://127.0.0.1:7402", "http://127.0.0.1:7403"]
END
    quipu gateway token add trial --dir gateway.new --key "$PWD/client.key" --namespace '*' --access write \
        >gateway.new/token
    mv gateway.new gateway
fi
