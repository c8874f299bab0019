#!/usr/bin/env bash
# Writes, pays and watches through a Quipu gateway, with curl. See docs/gateway.md.
set -eu

usage() {
    cat >&2 <<END
usage: example.sh put NAMESPACE KEY VALUE
       example.sh pay NAMESPACE ID AMOUNT ASSET FROM TO
       example.sh watch NAMESPACE [LAST-EVENT-ID]
Set QUIPU_GATEWAY to the gateway's URL, and QUIPU_TOKEN to your token.
END
    exit 2
}

hex() { od -An -v -tx1 | tr -d ' \n'; }
escape() { printf %s "$1" | hex | sed 's/../%&/g'; }

# Prints its argument as a JSON string.
quote() {
    printf '"%b"' "$(printf %s "$1" | od -An -v -tx1 | sed -E 's/ ([01].|22|5c)/\\\\u00\1/g; s/ /\\x/g' | tr -d '\n')"
}

# send PATH OPTION...: prints the body, and then the status after a space. Gives up after 45 seconds without progress.
# The token is not an argument of curl, where other users of the machine could see it.
send() {
    curl --silent --show-error --no-buffer --connect-timeout 45 --speed-time 45 --write-out ' %{http_code}' \
        --header @- "${@:2}" "$QUIPU_GATEWAY$1" <<<"Authorization: Bearer $QUIPU_TOKEN"
}

# Takes the end of the output of `send`. Exits after a final error, and otherwise waits before the next request.
pause_or_exit() {
    case ${1##* } in
    000 | 200) echo "retrying: the response is incomplete" >&2 ;;
    408 | 409 | 429 | 5??) echo "retrying: $1" >&2 ;;
    *)
        echo "refused with ${1##* }: ${1% *}" >&2
        exit 1
        ;;
    esac
    sleep 1
}

# write PATH OPTION...: makes one attempt. It sends the same request with the same idempotency key until its outcome is
# known. Each attempt has a new key, because the gateway replays a refusal for the old one.
write() {
    local response key
    key=$(head -c 16 /dev/urandom | hex)
    for _ in {1..30}; do
        if response=$(send "$@" --header "Idempotency-Key: $key") && [[ $response == *' 200' ]]; then
            echo "${response% *}"
            return
        fi
        pause_or_exit "$response"
    done
    echo "outcome unknown: repeat the request with the idempotency key $key" >&2
    exit 1
}

put() {
    # The key is in the query, because a proxy may merge the slashes of a path.
    write "/v1/state/$(escape "$1")/-?exact_key=$(escape "$2")" \
        --request PUT --header 'Content-Type: application/octet-stream' --data-raw "$3"
}

# Pays at most once for an id, however often it is called. Take the id from your own records, so that it is the same
# after a crash, a refusal or an unknown outcome.
pay() {
    local body
    printf -v body '{"namespace":%s,"id":%s,"amount":%s,"asset":%s,"from":%s,"to":%s}' \
        "$(quote "$1")" "$(quote "$2")" "$(quote "$3")" "$(quote "$4")" "$(quote "$5")" "$(quote "$6")"
    write /v1/payments --header 'Content-Type: application/json' --data-raw "$body"
}

# Prints the id and the JSON of each applied transaction after the given event, for ever.
watch() {
    local position=${2:-0} path id data line
    path="/v1/events?only=transactions&status=applied&namespace=$(escape "$1")"
    while true; do
        id=$position data=
        while IFS= read -r line; do
            case $line in
            'id: '*) id=${line#id: } ;;
            'data: '*) data=${line#data: } ;;
            '')
                # Only a complete event moves the position. A keep-alive has no data.
                [[ -z $data ]] || echo "$id $data"
                position=$id data=
                ;;
            esac
        done < <(send "$path" --header "Last-Event-ID: $position")
        pause_or_exit "$line"
    done
}

[[ -n ${QUIPU_GATEWAY:-} && -n ${QUIPU_TOKEN:-} ]] || usage
case ${1:-}/$# in
put/4 | pay/7 | watch/[23]) "$@" ;;
*) usage ;;
esac
