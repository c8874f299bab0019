#!/bin/sh
# Creates a minimal Debian in the empty folder $1 from this machine's installed packages: the essential ones, and the
# dependencies of ours. Needs root and no mounts, so it works in a container too.
set -eu
cd "$1"

base=$(dpkg-query --show --showformat '${Essential} ${binary:Package}\n' | sed -n 's/^yes //p')
# shellcheck disable=SC2086 # each word is an argument
packages=$(apt-cache depends --recurse --installed --no-recommends --no-suggests --no-conflicts --no-breaks \
    --no-replaces --no-enhances $base libstdc++6 adduser | grep '^[a-z0-9]' | sort -u)
# Use dpkg's names, and drop the alternatives that are not installed.
# shellcheck disable=SC2086
packages=$(dpkg-query --show --showformat '${db:Status-Status} ${binary:Package}\n' $packages 2>/dev/null |
    sed -n 's/^installed //p')

# Preserve top-level folders that are symbolic links.
for folder in bin sbin lib lib32 lib64 libx32; do
    if [ -L "/$folder" ]; then
        cp -a "/$folder" .
        mkdir -p ".$(readlink -f "/$folder")"
    fi
done
# shellcheck disable=SC2086
dpkg --listfiles $packages | sort -u | while read -r file; do
    if [ -e "$file" ] || [ -L "$file" ]; then echo "$file"; fi
done | tar --create --no-recursion --files-from - 2>/dev/null | tar --extract --keep-directory-symlink

mkdir -p var/lib/dpkg/info var/lib/dpkg/updates dev proc tmp
cp /var/lib/dpkg/info/format var/lib/dpkg/info/
for package in $packages; do cp "/var/lib/dpkg/info/$package".* var/lib/dpkg/info/; done
# shellcheck disable=SC2086
dpkg --status $packages >var/lib/dpkg/status
cp -a /etc/alternatives etc/
cp usr/share/base-passwd/passwd.master etc/passwd
cp usr/share/base-passwd/group.master etc/group
ldconfig -r .
chmod 1777 tmp
# If creating a device is not permitted, a plain file will do.
{ mknod -m 666 dev/null c 1 3 && : >dev/null; } 2>&- || { rm -f dev/null && touch dev/null; }
