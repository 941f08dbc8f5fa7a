#!/usr/bin/env bash
# The test host kvm-1, with Debian 13's own kernel. QEMU emulates a processor with virtualisation, so KVM works inside, on any machine.
#
# Source this first, as root, instead of isolated.sh. The host gets a copy of $WORK/share as /srv, and an empty disk /dev/vdb.
set -euo pipefail

image=${XDG_CACHE_HOME:-$HOME/.cache}/tresor/kernel-host
[ $$ = 1 ] || "$(dirname "${BASH_SOURCE[0]}")/emulated-image.sh" "$image"
. "$(dirname "${BASH_SOURCE[0]}")/isolated.sh"

# on HOST COMMAND: runs a shell command there, as root. All commands share one connection, because a login takes seconds.
on() {
    ssh -q -F none -i "$image/key" -o BatchMode=yes -o ConnectTimeout=20 -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile="$WORK/known" \
        -o ServerAliveInterval=30 -o ControlMaster=auto -o ControlPath="$WORK/ssh" -o ControlPersist=yes root@192.0.2.1 "set -eo pipefail; $2"
}

# boot apparmor|selinux: the kernel enforces that module's policy.
boot() {
    local root=$WORK/root options='root=/dev/vda rw console=ttyS0 quiet mitigations=off no_timer_check'
    mkdir "$WORK"/{upper,work,root}
    mount -t overlay overlay -o "lowerdir=$image/root,upperdir=$WORK/upper,workdir=$WORK/work" "$root"
    cp -a "$WORK/share/." "$root/srv"
    if [ "$1" = selinux ]; then
        sed -i 's/^SELINUX=.*/SELINUX=enforcing/' "$root/etc/selinux/config"
        # The tests' guest boots without a boot loader, and the policy does not let QEMU map its initrd.
        echo '(allow svirt_t virt_content_t (file (map)))' >"$root/tmp/direct-boot.cil"
        chroot "$root" semodule --noreload --install /tmp/direct-boot.cil
        chroot "$root" setfiles -m -F /etc/selinux/default/contexts/files/file_contexts /
    fi
    mke2fs -q -t ext4 -d "$root" "$WORK/disk" 12G
    umount "$root"
    truncate -s 1G "$WORK/second-disk"
    ip address add 192.0.2.254/24 dev br0
    ip tuntap add tap0 mode tap
    ip link set tap0 up master br0
    # With two emulated processors, the host has hung at the start of a KVM guest.
    qemu-system-x86_64 -accel tcg -cpu EPYC,+svm,+npt -smp 1 -m 4G -nodefaults -display none -serial "file:$WORK/console" \
        -kernel "$image/vmlinuz" -initrd "$image/initrd" -append "$options security=$1" \
        -drive "file=$WORK/disk,format=raw,if=virtio,cache=unsafe" -drive "file=$WORK/second-disk,format=raw,if=virtio,cache=unsafe" \
        -device virtio-rng -netdev tap,id=lan,ifname=tap0,script=no,downscript=no -device virtio-net,netdev=lan,romfile= 2>"$WORK/qemu" &
    await 'kvm-1 has booted' on kvm-1 'systemctl is-active multi-user.target'
}
