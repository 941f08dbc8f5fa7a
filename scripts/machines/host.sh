#!/usr/bin/env bash
# Plays a host with libvirt for a test. It must be the first process of namespaces of its own, so that nothing of this
# machine changes, and everything ends with it:
#
#   unshare --mount --pid --fork --kill-child --mount-proc scripts/machines/host.sh FOLDER PROGRAM
#
# /etc, /run and the folders in /var are copies or empty, in FOLDER. PROGRAM is /run/tresor. QEMU runs as the user
# libvirt-qemu, as on Debian. When /run/libvirt/libvirt-sock is there, all of this is done.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

at=$1
program=$2
# A host that boots again keeps everything but /run.
if [ ! -d "$at/etc" ]; then
    cp -a /etc "$at/etc"
    rm -rf "$at/etc/libvirt"
fi
rm -rf "$at/run"
mkdir -p "$at/run" "$at/lib" "$at/log" "$at/cache"
chmod 755 "$at" "$at"/*
touch "$at/run/tresor"
mount --bind "$program" "$at/run/tresor"
mount --bind "$at/etc" /etc
for folder in lib log cache; do mount --bind "$at/$folder" "/var/$folder"; done
mount --rbind "$at/run" /run
# A libvirt hook finds the program by its name.
mkdir /run/bin
ln -s /run/tresor /run/bin/tresor
PATH=/run/bin:$PATH
# Where only root may use KVM, libvirt probes QEMU again before each start. The tests' machines do not use it.
if [ -e /dev/kvm ]; then
    install -m 600 /dev/null /run/no-kvm
    mount --bind /run/no-kvm /dev/kvm
fi
# udev lets every user open this device, and the labs of drills need it. A container may have no udev.
mount -t tmpfs -o mode=755 net /dev/net
mknod -m 666 /dev/net/tun c 10 200

for group in libvirt libvirt-qemu; do getent group "$group" >/dev/null || groupadd --system "$group"; done
getent passwd libvirt-qemu >/dev/null ||
    useradd --system --gid libvirt-qemu --home-dir /var/lib/libvirt --shell /usr/sbin/nologin libvirt-qemu
getent passwd tresor >/dev/null || useradd --system --user-group --home-dir /var/lib/tresor --shell /usr/sbin/nologin tresor
install -d -o tresor -g tresor -m 750 /var/lib/tresor
install -d -o tresor -g tresor -m 700 /run/tresor-worker
install -d -o tresor -m 711 /var/lib/tresor-scratch /var/lib/tresor-drills
install -d -o libvirt-qemu /var/lib/swtpm-localca

mkdir -p /etc/libvirt /run/libvirt /run/lock /var/log/libvirt/qemu /var/lib/libvirt/images
cat >/etc/libvirt/qemu.conf <<'CONF'
user = "libvirt-qemu"
group = "libvirt-qemu"
security_driver = "none"
stdio_handler = "file"
cgroup_controllers = []
namespaces = []
remember_owner = 0
swtpm_user = "libvirt-qemu"
swtpm_group = "libvirt-qemu"
CONF
# Two hosts of a test share one network namespace, and would race for the same VNC port.
echo "remote_display_port_min = $((5900 + $(basename "$at" | cksum | cut -d ' ' -f 1) % 97 * 100))" >>/etc/libvirt/qemu.conf
cat >/etc/libvirt/libvirtd.conf <<'CONF'
unix_sock_group = "libvirt"
unix_sock_rw_perms = "0770"
auth_unix_rw = "none"
CONF
# libvirt migrates only between hosts with different UUIDs.
echo "host_uuid = \"$(cat /proc/sys/kernel/random/uuid)\"" >>/etc/libvirt/libvirtd.conf
# Not `exec`: the shell looks after processes that lost their parent, and libvirt would wait for their end in vain.
libvirtd &
wait "$!"
