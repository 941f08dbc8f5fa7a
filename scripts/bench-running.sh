#!/usr/bin/env bash
# Compares Tresor with virtnbdbackup on a running VM of a real libvirt: first backup, a night with 1 % changed, and restore.
# It also measures the fixed cost of a backup, in a home and in a cluster.
# The VM has the benchmark's disks as qcow2, and no operating system; QEMU's monitor writes for it. It needs root.
# Usage: bench-running.sh PROGRAM DISKS WORK_FOLDER. ROUNDS=N sets the number of rounds.
set -euo pipefail
[ "${4:-}" = isolated ] || exec unshare --net "$0" "$(realpath "$1")" "$(realpath "$2")" "$(realpath "$3")" isolated

TRESOR=$1 disks=$2
WORK=$(mktemp -d -p "$3")
# shellcheck source=scripts/machines/sites.sh
. "$(dirname "$0")/machines/sites.sh"
cd "$WORK"
trap '[ $? = 0 ] || tail -n 25 tool.log >&2; burn a; rm -rf "$WORK"' EXIT

names=(app db web) targets=(vda vdb vdc)
stored() { du -sb "a/lib/$1" | cut -f 1; }
# timed TOOL STEP FOLDER COMMAND…: the clock stops when all bytes are on disk.
timed() {
    mkdir -p "a/lib/$3"
    find a/lib/libvirt/images "a/lib/$3" -type f -exec cat {} + >/dev/null
    sync -f .
    local before begun
    before=$(stored "$3") begun=$EPOCHREALTIME
    inside a "${@:4}" >>tool.log 2>&1
    sync -f .
    echo "[\"$1\", \"$2\", $EPOCHREALTIME, $begun, $(stored "$3"), $before]" >>results
}

# Overwrites 1 % of each disk's data in runs of 256 KiB. The new bytes are rotated data of the disk: they compress alike, and match no chunk.
change() {
    python3 - "$disks/day1" "${names[@]}" <<'PYTHON' | inside a virsh -q >>tool.log
import os, random, sys
RUN = 256 << 10
for number, name in enumerate(sys.argv[2:]):
    disk = os.open(f"{sys.argv[1]}/{name}.raw", os.O_RDONLY)
    used = [at for at in range(0, os.fstat(disk).st_size, RUN) if os.pread(disk, 4096, at) != bytes(4096)]
    for at in random.Random(1).sample(used, len(used) // 100):
        data, path = os.pread(disk, RUN, at), f"lib/libvirt/images/{name}-{at}"
        with open(f"a/{path}", "wb") as file:
            file.write(data[7:] + data[:7])
        print(f"""qemu-monitor-command --hmp vm 'qemu-io -d /machine/peripheral/virtio-disk{number}/virtio-backend "write -q -s /var/{path} {at} {RUN}"'""")
PYTHON
}

ours() { timed tresor "$1" ours/stores /run/tresor --home /var/lib/ours "${@:2}"; }
theirs() { timed virtnbdbackup "$1" theirs "${@:2}" --noprogress; }
# Checks that the restored images equal the VM's.
compare() {
    for disk in 0 1 2; do
        qemu-img compare -q "a/lib/libvirt/images/${targets[disk]}.qcow2" a/lib/restored/*"${targets[disk]}"*
    done
    rm -r a/lib/restored
}

start_vm() {
    local devices=
    for disk in 0 1 2; do
        devices+="<disk type='file'><driver type='qcow2'/><source file='$images/${targets[disk]}.qcow2'/><target dev='${targets[disk]}' bus='virtio'/></disk>"
    done
    echo "<domain type='qemu'><name>vm</name><memory unit='MiB'>192</memory><os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features><devices>$devices</devices></domain>" >a/lib/vm.xml
    inside a virsh -q "define /var/lib/vm.xml; start vm" >>tool.log
}

# fixed_cost LABEL COMMAND…: prints the median time of backups that find no change, and the host's mean processor time.
fixed_cost() {
    local count=15 ticks begun
    busy() { awk '/^cpu / { print $2 + $3 + $4 + $7 + $8 }' /proc/stat; }
    "${@:2}" >>tool.log 2>&1
    ticks=$(busy)
    for _ in $(seq $count); do
        begun=$EPOCHREALTIME
        "${@:2}" >>tool.log 2>&1
        echo "[$EPOCHREALTIME, $begun]"
    done >durations
    echo "| $1 | $(jq -s 'map(.[0] - .[1]) | sort | .[length / 2 | floor] * 1000 | round' durations) | $((($(busy) - ticks) * 10 / count)) |"
}

boot a
for _ in $(seq "${ROUNDS:-2}"); do
    for disk in 0 1 2; do
        qemu-img convert -f raw -O qcow2 "$disks/day1/${names[disk]}.raw" "a/lib/libvirt/images/${targets[disk]}.qcow2"
    done
    start_vm
    ours 'first backup' backup --machine vm
    theirs 'first backup' virtnbdbackup --domain vm --level full --compress --output /var/lib/theirs
    change
    ours night backup --machine vm
    theirs night virtnbdbackup --domain vm --level inc --compress --output /var/lib/theirs
    inside a virsh -q "destroy vm; undefine vm --checkpoints-metadata" >>tool.log
    ours restore restore vm --format qcow2 --to /var/lib/restored
    compare
    theirs restore virtnbdrestore --input /var/lib/theirs --output /var/lib/restored --logfile /var/lib/restore.log
    compare
    rm -r a/lib/{ours,theirs} a/lib/libvirt/images/*
done
printf '\n## A running VM\n\nvirtnbdbackup %s with `--compress`. The figures are medians.\n\n' "$(virtnbdbackup --version)"
printf '| | Tresor | virtnbdbackup | ratio |\n|---|---|---|---|\n'
jq -rs 'def median: sort | (.[(length - 1) / 2 | floor] + .[length / 2 | floor]) / 2;
    def row($unit; value): .[0][1] as $step | group_by(.[0]) | map(map(value) | median) | . + [.[0] / .[1]] |
        "| \($step), \($unit) | \(map(. * 100 | round / 100) | join(" | ")) |";
    group_by(.[1])[] | row("s"; .[2] - .[3]), (select(.[0][1] != "restore") | row("MB"; (.[4] - .[5]) / 1e6))' results

for target in "${targets[@]}"; do qemu-img create -q -f qcow2 "a/lib/libvirt/images/$target.qcow2" 8G; done
start_vm
printf '\n| a backup of three empty disks | ms | processor ms of the host |\n|---|---|---|\n'
fixed_cost 'a home without a running node' inside a /run/tresor --home /var/lib/ours backup --machine vm
{
    start_cluster a 3
    tresor --cluster site-a vault create main --store file:///run/store-a/main
    await 'the cluster sees the VM' tresor --cluster site-a item protect vm --machine vm
} >>tool.log 2>&1
fixed_cost 'a cluster with three coordinators' tresor --cluster site-a backup --item vm
