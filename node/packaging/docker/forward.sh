#!/bin/sh
# For each port in the arguments, forwards the TCP port 10000 above it to that port on the loopback interface.
# A node serves plain HTTP only on loopback, which a port that Docker publishes does not reach.
set -eu
# Process 1 ignores the signals that it does not handle. Its end also ends the container's other processes.
trap 'exit 0' INT TERM
for port; do
    socat "TCP4-LISTEN:$((port + 10000)),fork,reuseaddr,nodelay,backlog=128" "TCP4:127.0.0.1:$port,nodelay" &
done
wait
