#!/usr/bin/env bash
# Makes FOLDER/root, unless it is there: Debian 13 with systemd and the default libvirt. Needs root and mmdebstrap.
#
#   scripts/machines/systemd-image.sh FOLDER
set -euo pipefail

out=$1
# The copy of this script is written last. So an interrupted image, or one of another version, is made again.
! cmp -s "$0" "$out/systemd-image.sh" || exit 0
rm -rf --one-file-system "$out/root" "$out/systemd-image.sh"
mkdir -p "$out"
packages=(systemd-sysv dbus polkitd udev libvirt-daemon-system libvirt-clients virt-install qemu-system-x86 qemu-utils ovmf swtpm-tools
    dnsmasq-base iproute2 sudo acl ca-certificates python3-apt procps rpm)
unshare --mount mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' \
    --include="${packages[*]}" trixie "$out/root"
chroot "$out/root" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer fstrim.timer
: >"$out/root/etc/resolv.conf"
cp "$0" "$out/systemd-image.sh"
