#!/usr/bin/env bash
# Plays two sites, a and b, on this machine. Each has its own libvirt, cluster and store, in its own mount and PID namespace.
# Source it as root in a new network namespace, with WORK (an empty directory) and TRESOR (the program) set.

set -euo pipefail

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
images=/var/lib/libvirt/images
export PATH=$PATH:/usr/sbin:/sbin LIBVIRT_DEFAULT_URI=qemu:///system TRESOR_HOME=$WORK/home

tresor() { "$TRESOR" "$@"; }
number() { if [ "$1" = a ]; then echo 1; else echo 2; fi; }

# inside SITE COMMAND…
inside() {
    local spaces
    spaces=/proc/$(cat "$WORK/$1.pid")/ns
    nsenter --mount="$spaces/mnt" --pid="$spaces/pid_for_children" "${@:2}"
}

# await WHAT COMMAND…: repeats the command until it succeeds.
await() {
    local end=$((SECONDS + 300))
    until "${@:2}" >"$WORK/awaited.log" 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { echo "timed out: $1" >&2 && cat "$WORK/awaited.log" >&2 && return 1; }
        sleep 0.5
    done
}

# connect SITE STORE and disconnect SITE STORE: whether a site reaches a store.
connect() { inside "$1" mount --bind "$WORK/store-$2" "/run/store-$2"; }
disconnect() { inside "$1" umount --lazy "/run/store-$2"; }

# daemon SITE NAME ARGUMENT…: runs Tresor with the rights that the shipped units give a worker that restores.
# The name `gateway` stands for another host: it has no libvirt, and keeps the stores that the site has at its start.
daemon() {
    local rights=+dac_read_search,+dac_override,+chown,+fowner uri=qemu:///system other_host=()
    [ "$2" != gateway ] || uri=off other_host=(unshare --mount)
    inside "$1" "${other_host[@]}" setpriv --reuid=tresor --regid=tresor --groups=libvirt,libvirt-qemu --inh-caps=$rights --ambient-caps=$rights \
        env "TRESOR_HOME=/var/lib/tresor/$2" TRESOR_MACHINES_URI=$uri HOME=/var/lib/tresor TMPDIR=/run/tresor-worker /run/tresor "${@:3}" >>"$WORK/$1-$2.log" 2>&1
}

# boot SITE: powers the host on. It reaches only its own store.
boot() {
    mkdir -p "$WORK/$1" "$WORK/store-$1"
    setsid unshare --mount --pid --fork --kill-child --mount-proc "$here/host.sh" "$WORK/$1" "$TRESOR" >>"$WORK/$1.log" 2>&1 &
    echo $! >"$WORK/$1.pid"
    disown
    # Newer kernels let a process enter an empty PID namespace. It would become init there, and end the namespace.
    await "site $1 has its first process" pgrep -P "$!"
    await "site $1 has its own /run" inside "$1" test -e /run/bin/tresor || { cat "$WORK/$1.log" >&2 && return 1; }
    await "libvirt answers at site $1" inside "$1" virsh list
    inside "$1" sh -ec "mkdir /run/store-a /run/store-b; cd /proc/sys/kernel/random; cat uuid >/run/boot; mount --bind /run/boot boot_id"
    connect "$1" "$1"
    local net
    net=10.$(number "$1").0
    ip link set lo up
    ip link show "lan-$1" >/dev/null 2>&1 || { ip link add "lan-$1" up type bridge && ip address add "$net.1/24" dev "lan-$1"; }
    inside "$1" dnsmasq --conf-file=/dev/null --port=0 --leasefile-ro --no-ping --bind-interfaces --interface="lan-$1" --dhcp-range="$net.10,$net.99"
}

# burn SITE: one kill ends its VMs, its worker and all its coordinators.
burn() {
    [ -e "$WORK/$1.pid" ] || return 0
    local pid
    pid=$(cat "$WORK/$1.pid")
    pkill -KILL -P "$pid" || true
    await "site $1 is dead" test ! -e "/proc/$pid/ns/mnt"
    rm "$WORK/$1.pid"
}

# start_cluster SITE COORDINATORS: creates the site's cluster, or starts it again. `tresor --cluster site-SITE` reaches it.
start_cluster() {
    local net count join=() is_new=
    net=127.0.$(number "$1")
    if [ ! -e "$WORK/$1-c1.log" ]; then
        is_new=1
        daemon "$1" c1 --json --quiet cluster init "site-$1" --address "$net.1:7700" --coordinator c1
        sed -n '/^{/,$p' "$WORK/$1-c1.log" >"$WORK/$1.json"
    fi
    for count in $(seq "$2") worker; do
        if [ "$is_new" ] && [ "$count" != 1 ]; then
            tresor --cluster "site-$1" --json --quiet cluster join-token create --role "${count/[0-9]/coordinator}" | jq -r .token >"$WORK/$1-$count.token"
            join=(--join "$net.1:7700" --token-file "$WORK/$1-$count.token" --name "$1-${count/worker/kvm}")
            [ "$count" = worker ] || join+=(--address "$net.$count:7700")
        fi
        case $count in
        worker) daemon "$1" worker worker start --serve-address "$net.9:774$(number "$1")" --metrics-address "$net.9:7731" "${join[@]}" & ;;
        *) daemon "$1" "c$count" coordinator start --listen "$net.$count:7700" --http "$net.$count:7701" "${join[@]}" & ;;
        esac 2>/dev/null
        disown
        if [ "$is_new" ] && [ "$count" = 1 ]; then
            jq -r .token "$WORK/$1.json" >"$WORK/$1.token"
            await "site $1 answers" tresor login "$net.1:7700" --name "site-$1" --token-file "$WORK/$1.token" --ca-fingerprint "$(jq -r .ca_fingerprint "$WORK/$1.json")"
        fi
    done
    await "site $1 has a worker" holds "$1" '.workers[0].state == "ready"' worker list
}

# holds SITE FILTER VERB…: whether a jq filter holds for the JSON of a verb.
holds() { tresor --cluster "site-$1" --json "${@:3}" | jq -en "input | $2"; }

# start_guest NAME: a VM at site a that serves port 80, and numbers its writes. Its console acknowledges each one after a sync.
start_guest() (
    cd "$WORK/a/lib/libvirt/images" || exit
    local guest=${XDG_CACHE_HOME:-$HOME/.cache}/tresor/guest
    mkdir -p tree
    cat >tree/start <<'START'
cd /mnt/vda; mkdir -p /sbin
printf '#!/bin/sh\n/bin/sync; /bin/poweroff -f' | tee /sbin/shutdown >/sbin/poweroff
printf '#!/bin/sh\n[ $1 != bound ] || ip address add $ip/$mask dev eth0' >/lease
chmod +x /lease /sbin/shutdown /sbin/poweroff
touch numbers; n=$(wc -l <numbers); echo "found $n" >/dev/ttyS0
while n=$((n + 1)); do echo $n >>numbers; sync; echo "wrote $n" >/dev/ttyS0; sleep 1; done &
ip link set eth0 up; udhcpc -q -n -s /lease; httpd -p 80
START
    head -c 32M /dev/urandom >tree/data
    mke2fs -q -t ext4 -d tree "$1-vda.raw" 128M >/dev/null
    echo 'default vmlinuz initrd=initrd.gz console=ttyS0 quiet no_timer_check cryptomgr.notests noreplace-smp' >syslinux.cfg
    mformat -C -T 65536 -h 16 -s 32 -i "$1-vdb.raw" ::
    mcopy -i "$1-vdb.raw" "$guest/vmlinuz" "$guest/initrd.gz" syslinux.cfg ::
    syslinux "$1-vdb.raw"
    cat >"$1.xml" <<XML
<domain type='qemu'><name>$1</name><memory unit='MiB'>192</memory><os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features><devices>
<disk type='file'><source file='$images/$1-vda.raw'/><target dev='vda' bus='virtio'/></disk>
<disk type='file'><source file='$images/$1-vdb.raw'/><target dev='vdb' bus='virtio'/><boot order='1'/></disk>
<interface type='bridge'><source bridge='lan-a'/><model type='virtio'/><rom enabled='no'/></interface>
<serial type='file'><source path='$images/$1.log' append='on'/></serial><video/>
<channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel></devices></domain>
XML
    install -m 666 /dev/null "$1.log"
    install -m 666 /dev/null "$WORK/b/lib/libvirt/images/$1.log"
    inside a virsh -q "define $images/$1.xml; autostart $1; start $1"
)

# console SITE GUEST wrote|found: the last write that a guest has acknowledged, or the number of writes that it found at its last boot.
console() { grep -ao "$3 [0-9][0-9]*" "$WORK/$1/lib/libvirt/images/$2.log" | tail -1 | cut -d ' ' -f 2; }

# boot_disk FILE: a raw disk whose only program, in its boot sector, powers its VM off at the ACPI power button.
boot_disk() {
    # mov dx, 0x602; mov ax, 0x100; out dx, ax      enable the button
    # mov dl, 0; sti; 1: hlt; in ax, dx; test ah, 1; jz 1b
    # mov dl, 4; mov ax, 0x2000; out dx, ax; hlt    power off
    printf '\xba\x02\x06\xb8\x00\x01\xef\xb2\x00\xfb\xf4\xed\xf6\xc4\x01\x74\xf9\xb2\x04\xb8\x00\x20\xef\xf4' >"$1"
    truncate -s 510 "$1" && printf '\x55\xaa' >>"$1" && truncate -s 64M "$1"
}

# define SITE NAME [DEVICES]: starts a VM with such a disk.
define() {
    local image=$1/lib/libvirt/images/$2
    boot_disk "$image.raw"
    qemu-img convert -f raw -O qcow2 "$image.raw" "$image.qcow2"
    cat >"$1/lib/vm.xml" <<XML
<domain type='qemu'><name>$2</name><memory unit='MiB'>32</memory><os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features><devices>
<disk type='file'><driver type='qcow2'/><source file='$images/$2.qcow2'/><target dev='vda' bus='virtio'/><boot order='1'/></disk>${3:-}</devices></domain>
XML
    inside "$1" virsh -q "define /var/lib/vm.xml; start $2"
}
