#!/usr/bin/env bash
# Makes FOLDER/vmlinuz and FOLDER/initrd.gz: a guest with Debian's kernel and the real QEMU guest agent, which is up within
# seconds, also without KVM. Needs root and mmdebstrap; installs nothing.
#
#   scripts/machines/guest.sh FOLDER
#
# At its start the guest runs the script `start` of its first disk, if there is one.
# Once a second the guest writes the next number into `count` on its first disk, then on its second one. So at any moment the
# first one is ahead by at most one. On a freeze and a thaw the agent's hook adds a line to `frozen` on the first disk, and to
# the console. At the end this script leaves a copy of itself in the folder: so a guest of another version is made again.
set -euo pipefail

out=$1
suite=bookworm
mkdir -p "$out"
rm -f "$out/guest.sh"
tree=$(mktemp -d "$out/tree.XXXXXX")
trap 'rm -rf "$tree"' EXIT
mmdebstrap --quiet --variant=extract \
    --include=busybox-static,cpio,kmod,qemu-guest-agent,linux-image-cloud-amd64 "$suite" "$tree"
version=$(ls "$tree/lib/modules")
root=$tree/initrd
mkdir -p "$root"/{bin,dev,etc,lib/modules,lib64,mnt,proc,run,sys,tmp,var/log}
ln -s /run "$root/var/run"
cp "$tree/bin/busybox" "$tree/usr/sbin/qemu-ga" "$root/bin/"

# Its libraries, as the tree's own loader finds them.
loader=/lib64/ld-linux-x86-64.so.2
chroot "$tree" "$loader" --list /usr/sbin/qemu-ga |
    awk '$2 == "=>" { print $3 } $1 ~ /^\// { print $1 }' | sort -u |
    while read -r library; do
        mkdir -p "$root$(dirname "$library")"
        cp -L "$tree$library" "$root$library"
    done
[ -e "$root$loader" ] || cp -L "$tree$loader" "$root$loader"

# Modules of the kernel after those that they need. What is built in has none.
[ -s "$tree/lib/modules/$version/modules.dep" ] || PATH=/usr/sbin:/sbin:/usr/bin:/bin chroot "$tree" depmod "$version"
for wanted in virtio_pci virtio_blk virtio_console virtio_net crc32c_generic ext4; do
    found=$(grep -E "/$wanted\.ko[^:]*:" "$tree/lib/modules/$version/modules.dep") || continue
    needs=${found#*:}
    for module in $(tr ' ' '\n' <<<"$needs" | tac) "${found%%:*}"; do
        name=${module##*/}
        [ ! -e "$root/lib/modules/$name" ] || continue
        cp "$tree/lib/modules/$version/$module" "$root/lib/modules/$name"
        echo "$name" >>"$root/lib/modules/order"
    done
done

cat >"$root/etc/hook" <<'HOOK'
#!/bin/busybox sh
echo "$1" >>/mnt/vda/frozen
/bin/busybox sync
echo "hook: $1" >/dev/ttyS0
exit 0
HOOK
cat >"$root/init" <<'INIT'
#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/virtio-ports
while read -r module; do insmod "/lib/modules/$module"; done </lib/modules/order
for port in /sys/class/virtio-ports/*; do
    [ ! -e "$port/name" ] || ln -sf "/dev/${port##*/}" "/dev/virtio-ports/$(cat "$port/name")"
done
for disk in vda vdb; do
    mkdir -p "/mnt/$disk"
    mount -t ext4 "/dev/$disk" "/mnt/$disk"
done
[ ! -e /mnt/vda/start ] || sh /mnt/vda/start
qemu-ga --method=virtio-serial --path=/dev/virtio-ports/org.qemu.guest_agent.0 -F/etc/hook -d
echo "ready after $(cut -d ' ' -f 1 /proc/uptime) s" >/dev/ttyS0
count=$(cat /mnt/vda/count 2>/dev/null || echo 0)
while :; do
    count=$((count + 1))
    for disk in vda vdb; do
        echo "$count" >"/mnt/$disk/count.new" && mv "/mnt/$disk/count.new" "/mnt/$disk/count"
        sync
    done
    sleep 1
done
INIT
chmod +x "$root/init" "$root/etc/hook"
(cd "$root" && find .) |
    chroot "$tree" /bin/busybox sh -c 'cd /initrd && cpio --quiet -o -H newc' | gzip -1 >"$out/initrd.gz"
cp "$tree/boot/vmlinuz-$version" "$out/vmlinuz"
cp "$0" "$out/guest.sh"
