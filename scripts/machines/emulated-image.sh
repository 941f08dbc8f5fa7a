#!/usr/bin/env bash
# Makes FOLDER/root with its kernel and initrd, unless they are there: the host of systemd-image.sh with a kernel, AppArmor, SELinux, LVM and NFS.
#
#   scripts/machines/emulated-image.sh FOLDER
set -euo pipefail

out=$1 root=$1/root
"$(dirname "$0")/systemd-image.sh" "$out" linux-image-cloud-amd64 tiny-initramfs kmod apparmor openssh-server e2fsprogs lvm2 \
    nfs-kernel-server selinux-policy-default selinux-utils policycoreutils
! cmp -s "$0" "$out/emulated-image.sh" || exit 0

rm -f "$out"/key{,.pub}
ssh-keygen -q -t ed25519 -N '' -f "$out/key"
install -D -m 600 "$out/key.pub" "$root/root/.ssh/authorized_keys"
printf '[Match]\nName=en*\n[Network]\nAddress=192.0.2.1/24\n' >"$root/etc/systemd/network/lan.network"
printf '127.0.0.1 localhost\n192.0.2.1 kvm-1\n' >"$root/etc/hosts"
echo kvm-1 >"$root/etc/hostname"
printf '%032x\n' 1 >"$root/etc/machine-id"
echo kvm-amd >"$root/etc/modules-load.d/kvm.conf"
chroot "$root" systemctl --quiet enable systemd-networkd
chroot "$root" mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk,ext4 "$(ls "$root/lib/modules")"
mv "$root/boot/initrd" "$out/initrd"
cp "$root"/boot/vmlinuz-* "$out/vmlinuz"
cp "$0" "$out/emulated-image.sh"
