#!/usr/bin/env bash
# Runs the package on a host with a real kernel: KVM, AppArmor or SELinux, LVM and NFS. Needs root.
#
#   scripts/test-kernel.sh BINARY apparmor|selinux|storage
set -euo pipefail

scripts=$(cd "$(dirname "$0")" && pwd)
. "$scripts/machines/emulated-host.sh"
binary=$(realpath "$1") cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
cd "$scripts/.."
images=/var/lib/libvirt/images

fail() {
    on kvm-1 'journalctl --no-pager --output cat --lines 8 --unit "tresor*"; journalctl --no-pager --output cat --lines 10 --grep "denied|DENIED"' || true
    echo "FAILED: $*" >&2
    exit 1
}

# does COMMAND PATTERN…: the command succeeds, and prints each pattern.
does() {
    say "$1"
    ends kvm-1 0 "$@"
}

# is_healthy PATTERN…: `doctor` passes. Its checks run at once, so one may time out on the emulated processor; it then runs again.
is_healthy() {
    await 'the doctor passes' on kvm-1 'tresor doctor >report || { cat report; false; }'
    does 'cat report' "$@"
}

# sets_up OPTIONS PATTERN…
sets_up() {
    say "tresor setup $1"
    on kvm-1 "tresor setup --yes $1 || [ \$? = 1 ]" </dev/null
    is_healthy 'the host matches' "${@:2}"
}

# set_up MODULE OPTION…: a host with the packages, which is its own cluster.
set_up() {
    export TRESOR_DEB_COMPRESSION=none
    deploy/debian/build.sh "$binary" "$WORK/share"
    deploy/debian/files-image.sh "$cache/files-image" "$WORK/share"
    cp -r "$cache/guest" "$WORK/share"
    # The guest starts its agent, and then rests. Its usual writes would take half of the emulated processor.
    mkdir "$WORK/web"
    printf '%s\n' 'qemu-ga --path=/dev/virtio-ports/org.qemu.guest_agent.0 -F/etc/hook -d' 'sleep 1d' >"$WORK/web/start"
    mke2fs -q -t ext4 -E lazy_itable_init=0,lazy_journal_init=0 -d "$WORK/web" "$WORK/share/web.raw" 16M
    boot "$1"
    # Debian's policy does not let libvirt clean up a VM's mount namespace.
    [ "$1" != selinux ] || on kvm-1 'echo "namespaces = []" >>/etc/libvirt/qemu.conf; systemctl restart libvirtd'
    does 'dpkg --install /srv/*.deb'
    sets_up "coordinator hypervisor --init prod --store-dir /var/backup ${*:2}" 'paused VM of type kvm starts'
    does 'tresor vault create main --store file:///var/backup/main'
}

# define NAME DISK [XML]: a KVM guest. DISK has the attributes, driver and source of its disk. XML adds its system.
define() {
    on kvm-1 'virsh define /dev/stdin' <<XML
<domain type='kvm'><name>$1</name><memory unit='MiB'>192</memory><features><acpi/></features>
  <os><type arch='x86_64' machine='pc'>hvm</type>${3:-}</os>
  <devices><disk device='disk' $2<target dev='vda' bus='virtio'/></disk><serial type='pty'/><controller type='usb' model='none'/>
  <channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel><memballoon model='none'/></devices></domain>
XML
}
qcow2() { echo "type='file'><driver type='qcow2'/><source file='$1'/>"; }

# protect NAME: its item has one point afterwards.
protect() {
    await "$1 is protected" on kvm-1 "tresor item protect $1 --machine $1"
    does "tresor backup --item $1"
}

guest_is_up() { await "$1 is up" on kvm-1 "virsh guestinfo $1 --hostname"; }

# back_up_guest MODULE
back_up_guest() {
    local boot=/var/lib/libvirt/boot
    on kvm-1 "cp /srv/guest/{vmlinuz,initrd.gz} $boot; qemu-img convert -O qcow2 /srv/web.raw $images/web.qcow2; chmod 600 $images/web.qcow2"
    define web "$(qcow2 $images/web.qcow2)" \
        "<kernel>$boot/vmlinuz</kernel><initrd>$boot/initrd.gz</initrd><cmdline>console=ttyS0 quiet no_timer_check mitigations=off</cmdline>"
    does 'virsh start web; virsh dominfo web' "Security model: +$1" 'Security label: .*enforcing'
    does 'virsh qemu-monitor-command web query-kvm' '"enabled":true'
    guest_is_up web
    protect web
    does 'tresor --json backup --item web' '"read":"changes"' '"consistency":"filesystem"'
    is_healthy 'it reads .*web.qcow2'
    does 'virsh destroy web; tresor files get web /frozen --to files; cat files/frozen' freeze
}

restore_guest() {
    does "qemu-io -c 'write -P 9 0 1M' $images/web.qcow2; tresor restore web --in-place"
    does "qemu-img convert $images/web.qcow2 back.raw; debugfs -R 'cat /frozen' back.raw" freeze
    does 'tresor restore web --machine kvm-1:instant --start-now'
    guest_is_up instant
    does 'virsh qemu-monitor-command instant query-kvm; virsh destroy instant' '"enabled":true'
    does 'tresor recovery drill web' passed
}

apparmor() {
    set_up apparmor
    back_up_guest apparmor
    restore_guest
    does "grep tresor /sys/kernel/security/apparmor/profiles" 'tresor-lab .unconfined'
    ends kvm-1 1 "journalctl --no-pager --quiet --grep 'DENIED.*tresor'"
}

selinux() {
    set_up selinux
    does 'getenforce; readlink /var/lib/tresor/config.toml' Enforcing /etc/tresor/config.toml
    back_up_guest selinux
    restore_guest
}

# nfs NAME OWNER OPTION: a stopped VM on an export, whose directory and image belong to OWNER.
nfs() {
    local directory=/nfs/$1 exported=/var/exports/$1
    on kvm-1 "install -d -m 711 -o $2 $exported; qemu-img create -q -f qcow2 $exported/$1.qcow2 16M; qemu-io -c 'write -P 7 0 1M' $exported/$1.qcow2
        chown $2: $exported/$1.qcow2; chmod 600 $exported/$1.qcow2
        exportfs -o rw,no_subtree_check,$3 127.0.0.1:$exported; mkdir -p $directory; mount -t nfs 127.0.0.1:$exported $directory"
    define "$1" "$(qcow2 "$directory/$1.qcow2")"
}

use_nfs() {
    local directory=/nfs/$1 disk=/var/exports/$1/$1.qcow2
    protect "$1"
    does "tresor restore $1 --machine kvm-1:$1-2 --to kvm-1:$directory/copy; qemu-io -r -c 'read -P 7 0 1M' /var/exports/$1/copy/vda.qcow2"
    does "virsh start $1-2"
    ends kvm-1 6 "tresor restore $1 --to kvm-1:$directory/copy/vda.qcow2 --overwrite" 'in use'
    does "virsh destroy $1-2; tresor restore $1 --to kvm-1:$directory/copy/vda.qcow2 --overwrite; virsh start $1-2; virsh destroy $1-2"
    does "setpriv --reuid $2 qemu-io -c 'write -P 9 0 64k' $directory/$1.qcow2; tresor restore $1 --in-place"
    does "qemu-io -r -c 'read -P 7 0 1M' $disk; stat -c %U $disk" "^$2$"
    does "tresor restore $1 --machine kvm-1:$1-3 --to kvm-1:$directory/instant --start-now; virsh destroy $1-3"
    does "qemu-io -r -c 'read -P 7 0 1M' /var/exports/$1/instant/vda.qcow2"
    ends kvm-1 1 "find /var/exports/$1 -name '.*' | grep ."
}

lvm() {
    on kvm-1 "vgcreate guests /dev/vdb; lvcreate --yes --size 16M --name db guests; qemu-io -f raw -c 'write -P 7 0 1M' /dev/guests/db"
    define db "type='block'><driver type='raw'/><source dev='/dev/guests/db'/>"
    protect db
    does 'virsh start db; tresor backup --item db'
    ends kvm-1 6 'tresor restore db --to kvm-1:/dev/guests/db --overwrite' 'in use'
    does "virsh destroy db; qemu-io -f raw -c 'write -P 9 0 64k' /dev/guests/db; tresor restore db --in-place"
    does "qemu-io -f raw -c 'read -P 7 0 1M' /dev/guests/db"
}

storage() {
    set_up apparmor --restore-devices
    nfs open root no_root_squash
    nfs squashed libvirt-qemu root_squash
    ends kvm-1 1 'tresor doctor' 'FAILED +images .*open.qcow2' 'FAILED +images .*squashed.qcow2' 'tresor setup --nfs'
    sets_up '--restore-dir /nfs/open --restore-dir /nfs/squashed' 'it reads 2 images'
    use_nfs open root
    use_nfs squashed libvirt-qemu
    does "qemu-img create -q -u -f qcow2 -F qcow2 -b /nfs/squashed/squashed.qcow2 $images/linked.qcow2 16M
        chmod 600 /var/exports/squashed/squashed.qcow2; tresor backup $images/linked.qcow2 --allow-backing"
    lvm
}

case ${2:-} in
    apparmor | selinux | storage) "$2" ;;
    *) sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2 ;;
esac
say passed
