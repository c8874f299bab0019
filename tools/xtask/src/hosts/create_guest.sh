#!/bin/bash
# Creates the guest in the empty folder $1: its disk, its kernel and its SSH key. The disk has nothing of Quipu.
# Run it as root in new mount and PID namespaces, which end whatever the packages' scripts leave behind.
set -euo pipefail
cd "$1"

install_in() {
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$1/usr/sbin/policy-rc.d"
    mount -t proc proc "$1/proc"
    DEBIAN_FRONTEND=noninteractive chroot "$1" apt-get install -qq --no-install-recommends \
        -o Dpkg::Options::=--force-unsafe-io "${@:2}" >>install.log 2>&1 || { tail install.log; exit 1; }
    chroot "$1" apt-get clean
    umount "$1/proc"
    rm "$1/usr/sbin/policy-rc.d"
}

# The base stands in for debian:bookworm-slim, and already has the packages that the Dockerfile installs.
debootstrap --variant=minbase bookworm base >debootstrap.log || { tail debootstrap.log; exit 1; }
install_in base ca-certificates curl libstdc++6 socat
cp -a base root
install_in root systemd-sysv udev dbus kmod linux-image-cloud-amd64 tiny-initramfs iproute2 procps openssh-server \
    adduser docker.io apparmor containerd containernetworking-plugins iptables conntrack
for tree in base root; do
    rm -rf "$tree"/var/lib/apt/lists/*
    : >"$tree/etc/apt/sources.list"
    : >"$tree/etc/resolv.conf"
    echo guest >"$tree/etc/hostname"
done
mv base root/srv/base

# The initrd that the kernel's package has made is for this machine's disk.
kernel=$(basename root/lib/modules/*)
chroot root mktirfs -o /initrd -m no -M no --include-modules=virtio_pci,virtio_blk "$kernel" 2>>install.log
mv root/initrd initrd
cp "root/boot/vmlinuz-$kernel" kernel

ssh-keygen -q -t ed25519 -N '' -C test -f ssh.key
install -D -m 0600 ssh.key.pub root/root/.ssh/authorized_keys
echo 'UsePAM no' >root/etc/ssh/sshd_config.d/test.conf
echo '127.0.0.1 localhost guest' >root/etc/hosts
printf '[Match]\nName=eth0\n[Network]\nAddress=192.0.2.2/24\nLinkLocalAddressing=no\n' \
    >root/etc/systemd/network/eth0.network
echo 'DefaultTimeoutStartSec=10min' >>root/etc/systemd/system.conf
chroot root systemctl --quiet enable systemd-networkd.service
chroot root systemctl --quiet disable docker.service docker.socket containerd.service
rm -f root/etc/systemd/system/timers.target.wants/*

mke2fs -q -t ext4 -E lazy_itable_init=0 -d root disk.partial 6G
rm -rf root
mv disk.partial disk
