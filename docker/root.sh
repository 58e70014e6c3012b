#!/usr/bin/env bash
# Lays out all files of the image: root.sh PROGRAMS OUT. OUT/files is its root, and OUT/data what its user is to own.
set -euo pipefail
programs=$1 root=$2/files docker=$(dirname "$0")
umask 022

mkdir -p "$root"/{usr/bin,etc/tercet} "$2/data/tercet"
# A new volume inherits this mode, so the image runs under any uid.
chmod 777 "$2/data/tercet"
# Mount points of compose.yaml's volumes for the node secret and for Prometheus' token.
mkdir -p -m 750 "$2"/data/tercet-{security,scraper}
for program in tercetd tercet; do
    strip --strip-debug -o "$root/usr/bin/$program" "$programs/$program"
    for library in $(ldd "$programs/$program" | grep -o '/[^ ]*'); do
        install -D "$library" "$root$library"
    done
done
install -D -m 644 "$docker/defaults.toml" "$root/usr/share/tercet/defaults.toml"
install -D -m 644 "$docker/../LICENSE" "$root/usr/share/tercet/LICENSE"
echo '# Mount your settings here.' >"$root/etc/tercet/tercet.toml"
echo 'tercet:x:10001:10001::/var/lib/tercet:' >"$root/etc/passwd"
echo 'tercet:x:10001:' >"$root/etc/group"
# The C library has both in itself, since its version 2.34.
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
