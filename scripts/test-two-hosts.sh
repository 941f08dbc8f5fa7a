#!/usr/bin/env bash
# Runs one cluster on two hosts with real libvirt daemons, and checks that each point shows its own VM. It needs root.
#
#   test-two-hosts.sh PROGRAM local_disks      migrations that leave an old image behind
#   test-two-hosts.sh PROGRAM shared_storage   migrations that need no command
#   test-two-hosts.sh PROGRAM ownership        a tenant's restored VM, and a cloned worker
set -euo pipefail
[ "${3:-}" = isolated ] || exec unshare --net "$0" "$(realpath "$1")" "$2" isolated

TRESOR=$1
WORK=$(mktemp -d -p /tmp)
chmod 755 "$WORK"
# shellcheck source=scripts/machines/sites.sh
. "$(dirname "$0")/machines/sites.sh"
cd "$WORK"
trap '[ $? = 0 ] || tail -n 15 "$WORK"/?-worker.log; burn a; burn b; rm -rf "$WORK"' EXIT
export TRESOR_CLUSTER=site-a
pool=/var/lib/libvirt/images

say() { printf '\n== %s (%d s)\n' "$1" "$SECONDS"; }
# says PATTERN VERB…: whether the output of a verb has a pattern.
says() { { tresor "${@:2}" 2>&1 || true; } | tee -a /dev/stderr | grep -E "$1" >/dev/null; }
is_stopped() { ! inside "$1" pgrep -f "^/run/tresor $2 start"; }

# stop HOST worker|coordinator: the host has its own PID namespace.
stop() {
    inside "$1" pkill -f "^/run/tresor $2 start"
    await "the $2 on $1 has stopped" is_stopped "$1" "$2"
}

# start_worker HOST OPTION…: a worker reports its VMs when it starts.
start_worker() {
    daemon "$1" worker worker start --no-slots --no-metrics "${@:2}" 2>/dev/null &
    disown
}

restart_coordinator() {
    stop a coordinator
    daemon a c1 coordinator start --listen 127.0.1.1:7700 --http 127.0.1.1:7701 2>/dev/null &
    disown
    await "the coordinator answers" tresor worker list
}

# start_vm IMAGE: a VM on host a, with its first point. It has no system; QEMU writes in the guest's place.
start_vm() {
    inside a qemu-img create -q -f raw "$1" 16M
    cat >vm.xml <<XML
<domain type='qemu'><name>vm</name><memory unit='MiB'>32</memory><os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features><devices>
<disk type='file'><driver name='qemu' type='raw'/><source file='$1'/><target dev='vda' bus='virtio'/></disk></devices></domain>
XML
    inside a virsh -q "define $WORK/vm.xml; start vm"
    write a 1
    stop a worker
    start_worker a
    await "the VM is discovered" holds a '.machines[0].state == "running"' item discover
    tresor item protect vm --machine vm
    tresor backup --item vm
}

# write HOST NUMBER: fills that MiB of the running VM's disk with the number.
write() {
    inside "$1" virsh -q qemu-monitor-command vm --hmp "qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend \"write -P $2 $2M 1M\""
    truncate -s 16M written.raw
    qemu-io -f raw -c "write -q -P $2 $2M 1M" written.raw
}

# migrate OPTION…: from host a to host b. The definition stays on a.
migrate() {
    inside a virsh -q migrate vm "qemu+unix:///system?socket=$WORK/b/run/libvirt/libvirt-sock" tcp://127.0.2.1 --live --persistent "$@"
}

# restores IMAGE: the newest point equals this image, and has all writes.
restores() {
    tresor restore vm --to "a-kvm:$pool/back.raw" --overwrite
    cmp a/lib/libvirt/images/back.raw "$1"
    cmp a/lib/libvirt/images/back.raw written.raw
}

local_disks() {
    local current=b/lib/libvirt/images/vm.raw job
    start_vm $pool/vm.raw

    say "A backup starts before any worker has reported the migration"
    inside b qemu-img create -q -f raw $pool/vm.raw 16M
    migrate --copy-storage-all
    write b 2
    tresor backup --item vm
    restores $current
    await "status names the old copy" says 'vm on a-kvm' status
    says 'also defined on a-kvm' item discover

    say "The VM is off on its new host, and a new leader hears the old host last"
    write b 3
    inside b virsh -q destroy vm
    # A new definition makes libvirt forget the migration, as its restart does.
    inside a virsh dumpxml vm >old.xml
    inside a virsh -q "undefine vm; define $WORK/old.xml"
    stop a worker
    restart_coordinator
    await "the new host reports" holds a '.machines[0].worker == "b-kvm"' item discover
    start_worker a
    await "the old host reports" holds a '.machines[0].also_on | length == 1' item discover
    tresor backup --item vm
    restores $current

    say "The VM runs on its new host, whose worker is down, and the leader is new"
    inside b virsh -q start vm
    write b 4
    stop b worker
    restart_coordinator
    job=$(tresor --json backup --item vm --detach | jq .job)
    await "the job waits for the new host" says 'last seen on b-kvm' explain job "$job"
    start_worker b
    await "the job is done" holds a '.state == "done"' job show "$job"
    restores $current

    say "The operator's word counts only when the VM is off"
    says 'runs on b-kvm' item locate vm --worker a-kvm
    inside b virsh -q "destroy vm; undefine vm"
    cp $current a/lib/libvirt/images/vm.raw
    await "status asks for the location" says 'item locate vm' status
    tresor item locate vm --worker a-kvm
    tresor backup --item vm
    restores $current
}

shared_storage() {
    # The hosts share a local file system. That is a proof only under one kernel, so they show its real boot id.
    inside a umount /proc/sys/kernel/random/boot_id
    inside b umount /proc/sys/kernel/random/boot_id
    start_vm "$WORK/shared.raw"

    say "The VM migrates, and stops before any worker sees it run on its new host"
    stop b worker
    migrate --unsafe
    write b 2
    inside b virsh -q destroy vm
    start_worker b
    tresor backup --item vm
    restores shared.raw
}

ownership() {
    start_vm $pool/vm.raw

    say "Another vault's rule leaves a restored VM alone"
    tresor vault create shop --store file:///run/store-a/shop
    tresor policy create nightly --schedule 'daily 02:00' --yes
    tresor --vault shop item rule add shop --match 'web-*' --policy nightly
    tresor restore vm --machine a-kvm:web-copy --to $pool/web-copy
    await "the copy is discovered" holds a 'any(.machines[]; .machine == "web-copy")' item discover
    holds a 'any(.machines[]; .restored_from == "vm" and .standing == "new" and .rule == null)' item discover
    says 'restored from item vm' --vault shop item protect taken --machine web-copy
    tresor --vault main item rule add own --policy nightly
    await "its own vault protects it" holds a '.vault == "main"' item show web-copy

    say "A copy of a worker's home does not work on another host, even while the original is down"
    stop a worker
    stop b worker
    rm -r b/lib/tresor/worker
    cp -a a/lib/tresor/worker b/lib/tresor/
    start_worker b
    await "status names the clone" says 'Worker a-kvm belongs to host' status
    start_worker a
    write a 2
    tresor --vault main backup --item vm
    restores a/lib/libvirt/images/vm.raw
}

for host in a b; do
    boot $host
    rm -f $host/etc/machine-id
    tr -d - </proc/sys/kernel/random/uuid >$host/etc/machine-id
done
connect b a
start_cluster a 1
tresor --json --quiet cluster join-token create --role worker | jq -r .token >b.token
start_worker b --join 127.0.1.1:7700 --token-file "$WORK/b.token" --name b-kvm
await "both workers are ready" holds a '[.workers[].state] == ["ready", "ready"]' worker list
tresor vault create main --store file:///run/store-a/main
"$2"
say "Each point shows its own VM"
