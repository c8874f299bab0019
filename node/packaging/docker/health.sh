#!/bin/sh
# The image's health check. It requests $HEALTH_URL, or else /livez at the operations address of the container's node.
# Readiness would not do: it needs a quorum, and some orchestrators route only to healthy containers.
# Usage: health.sh FILE, where FILE is the container's command line as in /proc/PID/cmdline.
set -eu

if [ -z "${HEALTH_URL:-}" ]; then
    dir=$(tr '\0' '\n' <"$1" | sed -n '/^run$/,$ { s/^--dir=//p; /^--dir$/ { n; p; }; }')
    # Prefixes each setting with its table, so that tables and dotted keys look the same.
    [ -z "$dir" ] || HEALTH_URL=$(tr -d " \t\r\"'" <"$dir/node.toml" | awk -F= '
        { sub(/#.*/, "") }
        /^\[/ { table = substr($0, 2, length($0) - 2) "." }
        (table $1) == "operations.listen" { address = $2; sub(/^(0\.0\.0\.0|\[::\]):/, "127.0.0.1:", address) }
        (table $1) ~ /^operations\.tls/ { s = "s" }
        END { if (address) print "http" s "://" address "/livez" }')
fi
# An orchestrator would keep restarting a working container that failed here.
if [ -z "${HEALTH_URL:-}" ]; then
    echo "not checked: found no node with an operations address; set HEALTH_URL"
    exit 0
fi
# The request has no secret, and a certificate rarely names the local address.
curl --fail --silent --show-error --max-time 5 --noproxy '*' --insecure "$HEALTH_URL" || exit 1
