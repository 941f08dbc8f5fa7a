#!/usr/bin/env bash
# Makes FOLDER/root, unless it is there: Debian 13 with systemd and the default libvirt. Needs root and mmdebstrap.
#
#   scripts/machines/systemd-image.sh FOLDER [FURTHER-PACKAGE…]
set -euo pipefail

out=$1
# The recipe is written last. So an interrupted image, or one of another version, is made again.
recipe=$(cat "$0"; echo "${@:2}")
[ "$(cat "$out/recipe" 2>/dev/null)" != "$recipe" ] || exit 0
rm -rf --one-file-system "$out"
mkdir -p "$out"
packages=(systemd-sysv dbus polkitd udev libvirt-daemon-system libvirt-clients virt-install qemu-system-x86 qemu-utils ovmf swtpm-tools
    dnsmasq-base iproute2 sudo acl ca-certificates python3-apt procps rpm "${@:2}")
unshare --mount mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' \
    --include="${packages[*]}" trixie "$out/root"
chroot "$out/root" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer fstrim.timer
: >"$out/root/etc/resolv.conf"
echo "$recipe" >"$out/recipe"
