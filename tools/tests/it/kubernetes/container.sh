#!/bin/sh
# Runs a command as a container would: without privileges, in a read-only root that has only /usr and the given mounts.
# Usage: unshare --mount sh container.sh ROOT USER GROUP FS_GROUP [SOURCE TARGET ro|rw]... -- COMMAND...
set -eu
root=$1 user=$2 group=$3 fs_group=$4
shift 4
mount -t tmpfs -o mode=0755 image "$root"
umask 022
mkdir "$root/etc" "$root/proc"
echo 'hosts: files' >"$root/etc/nsswitch.conf"
ln -s usr/bin usr/lib usr/lib64 "$root"
mount --rbind /proc "$root/proc"
set -- /usr /usr ro /etc/ssl/certs /etc/ssl/certs ro /dev/null /dev/null rw /dev/urandom /dev/urandom ro \
    /etc/alternatives /etc/alternatives ro "$@"
while [ "$1" != -- ]; do
    if [ -d "$1" ]; then
        mkdir -p "$root$2"
    else
        install -D /dev/null "$root$2"
    fi
    mount --bind -o "$3" "$1" "$root$2"
    shift 3
done
mount -o remount,bind,ro "$root"
exec chroot "$root" setpriv --reuid "$user" --regid "$group" --groups "$fs_group" \
    --no-new-privs --bounding-set -all "$@"
