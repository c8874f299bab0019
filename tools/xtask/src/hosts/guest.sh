# shellcheck shell=bash
# The functions that the steps share. `hosts.rs` starts each step in an empty folder, as process 1 of new network, mount
# and PID namespaces, so nothing outlives it. It sets these variables:
#   CHECKOUT  the repository
#   GUEST     the folder that create_guest.sh has filled
#   PROGRAMS  the folder with the stripped programs, which is also on the PATH
# The step is at 192.0.2.1 and the guest at 192.0.2.2. Neither has a route to anything else.
set -euo pipefail
if [ $$ != 1 ] || [ -n "$(ip -oneline link show up)" ]; then
    echo "run this with 'cargo xtask hosts'" >&2
    exit 2
fi
trap 'exit 1' INT TERM
ip link set lo up
ip tuntap add tap0 mode tap
ip address add 192.0.2.1/24 dev tap0
ip link set tap0 up

export HOME=$PWD QUIPU_NETWORK=$PWD/genesis.toml

passed() { printf '   %4d s  %s\n' "$SECONDS" "$*"; }

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Usage: retry SECONDS COMMAND...
retry() {
    local deadline=$((SECONDS + $1))
    shift
    until "$@" >attempt.log 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out: $*"$'\n'"$(tail attempt.log)"
        sleep 2
    done
}

# Runs a command and shows its output only if it fails.
quietly() {
    echo "$ $*" >>commands.log
    "$@" >>commands.log 2>&1 || fail "$*"$'\n'"$(tail -n 20 commands.log)"
}

# Runs a shell script in the guest, as root.
guest() {
    ssh -n -F /dev/null -i "$GUEST/ssh.key" -o BatchMode=yes -o IdentitiesOnly=yes -o LogLevel=error \
        -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o ConnectTimeout=30 \
        -o ControlMaster=auto -o ControlPath="ssh-$qemu" -o ControlPersist=yes root@192.0.2.2 "set -e; $1"
}

# Mounts a new copy of the guest's disk at `root`. Copying files into a running guest is much slower.
mount_disk() {
    cp --sparse=always "$GUEST/disk" disk
    mkdir root
    mount -o loop disk root
}

boot() {
    if mountpoint -q root; then umount root; fi
    qemu-system-x86_64 -nodefaults -display none -accel tcg,tb-size=1024 -cpu Nehalem -smp 1 -m 4096 \
        -kernel "$GUEST/kernel" -initrd "$GUEST/initrd" \
        -append 'root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 mitigations=off norandmaps nokaslr no_timer_check tsc=reliable nowatchdog' \
        -drive file=disk,format=raw,if=virtio,cache=unsafe -device virtio-rng-pci -serial file:console.log \
        -netdev tap,id=tap,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=tap,romfile= &
    qemu=$!
    retry 600 guest true
}

# The guest loses what it has not written to its disk. No write is torn or reordered.
cut_power() {
    kill -KILL "$qemu"
    wait "$qemu" 2>/dev/null || true
}

# Writes genesis.toml, admin.key and member.key for the nodes whose public files are the arguments.
found_network() {
    quietly quipu key generate admin.key
    quietly quipu key generate member.key
    quietly quipu genesis organisation acme --administrator admin.key --member app=member.key --out acme.toml \
        "${@/#/--node=}"
    quietly quipu genesis new --name trade acme.toml --out genesis.toml
    quietly quipu genesis sign genesis.toml --administrator admin.key
}

# Calls the function $1 with one new key after another, and lists in `acknowledged` those for which it succeeds.
start_writer() {
    : >acknowledged
    for ((number = 0; ; number++)); do
        if "$1" "write/$number" >>writer.log 2>&1; then echo "write/$number" >>acknowledged; fi
        sleep 0.5
    done &
    writer=$!
}

stop_writer() {
    kill "$writer"
    wait "$writer" || true
}

has_acknowledged() { [ "$(wc -l <acknowledged)" -ge "$1" ]; }

await_writes() { retry 300 has_acknowledged $(($(wc -l <acknowledged) + 3)); }

check_no_write_is_lost() {
    local count lost
    count=$(wc -l <acknowledged)
    retry 300 sh -c 'quipu scan write/ --limit 1000000 --key member.key --timeout 60s >stored'
    lost=$(head -n "$count" acknowledged | sort | comm -23 - <(grep -o 'write/[0-9]*' stored | sort))
    [ -z "$lost" ] || fail "acknowledged writes are lost: $lost"
    passed "the ledger has all $count acknowledged writes"
}
