#!/usr/bin/env bash
# Measures site recovery with two real clusters and libvirt daemons. Ten VMs with disks of 8 GiB replicate every 30 s.
# They have no operating system; QEMU's monitor writes for them. It needs root, and uses only its own namespaces.
# Usage: bench-failover.sh PROGRAM. TICKS=N sets the number of measured ticks, and KEEP=folder keeps the files.
set -euo pipefail
[ "$(id -u)" = 0 ] || { echo "the benchmark needs root, because it starts two libvirt daemons" >&2 && exit 1; }
[ "${2:-}" = isolated ] || exec unshare --net "$0" "$(realpath "$1")" isolated

TRESOR=$1 ticks=${TICKS:-12}
WORK=$(mktemp -d -p "${KEEP:-/tmp}")
chmod 755 "$WORK"
# shellcheck source=scripts/machines/sites.sh
. "$(dirname "$0")/machines/sites.sh"
cd "$WORK"
trap '[ $? = 0 ] || tail -n 25 "$WORK"/?-worker.log; burn a; burn b; [ "${KEEP:-}" ] || rm -rf "$WORK"' EXIT

at() { tresor --cluster "site-$1" --quiet "${@:2}" >/dev/null; }
runs() { [ "$(inside "$1" virsh -q domstate "$2")" = running ]; }
pack_bytes() { find "store-$1/main/packs" -type f -printf '%s\n' | jq -s add; }
# metric ADDRESS PATTERN: the sum of the matching series.
metric() { curl -sS --noproxy '*' "http://$1/metrics" | awk "/^$2/ { sum += \$NF } END { print sum + 0 }"; }
# The CPU seconds of all processes at site a, except the VMs.
cpu() { inside a sh -c 'cat /proc/[0-9]*/stat' 2>/dev/null | awk '!/\(qemu-system/ { sub(/.*\) /, ""); sum += $12 + $13 + $14 + $15 } END { print sum / 100 }'; }
counters() { echo "[$(cpu), $(metric 127.0.1.9:7731 'tresor_worker_store_requests_total.*"list"'), $(metric 127.0.1.1:7701 tresor_coordinator_applied_index), $(tresor --cluster site-a --json vault show main | jq '.. | .points? | numbers' | head -1)]"; }

# write SITE VM OFFSET KIB: writes random data.
write() {
    head -c "$4K" /dev/urandom >"$1/lib/libvirt/images/data"
    inside "$1" virsh -q qemu-monitor-command --hmp "$2" "qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend \"write -q -s $images/data $3 $4k\"" >/dev/null
}

boot a
boot b
connect a b
connect b a
start_cluster a 1
start_cluster b 1
at a vault create main --store file:///run/store-a/main --region a
at a vault store add main file:///run/store-b/main --region b --yes
for vm in vm-{0..9}; do
    head -c 256M /dev/urandom >"a/lib/libvirt/images/$vm.raw"
    truncate -s 8G "a/lib/libvirt/images/$vm.raw"
    cat >a/lib/vm.xml <<XML
<domain type='qemu'><name>$vm</name><memory unit='MiB'>192</memory><os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features><devices>
<disk type='file'><source file='$images/$vm.raw'/><target dev='vda' bus='virtio'/></disk></devices></domain>
XML
    inside a virsh -q "define /var/lib/vm.xml; start $vm"
done
for vm in vm-{0..9}; do await "the cluster sees $vm" at a item protect "$vm" --machine "$vm"; done
printf '%s\n' 'name = "shop"' 'vault = "main"' 'sites = ["a", "b"]' 'every = "30s"' \
    '[[step]]' 'start = ["vm-0"]' 'replica = true' '[[step]]' 'start = ["vm-*"]' >shop.toml
at a recovery apply shop.toml --yes
at a vault export-key main main.key
await "site b has all VMs" holds a '.state == "ready"' recovery show shop
at b vault standby main --store file:///run/store-b/main --key-file main.key
await "site b is ready" holds b '.state == "ready" and (.machines[0].replica | endswith("(current)"))' recovery show shop

# The measurement begins and ends between two ticks.
sleep $((45 - EPOCHSECONDS % 30))
before=$(counters) begun=$(date -u +%FT%T)
for tick in $(seq "$ticks"); do
    end=$((EPOCHSECONDS + 30 - (EPOCHSECONDS + 15) % 30))
    write a vm-0 "$((tick * 4))M" 1024
    for vm in vm-{1..9}; do write a "$vm" "$((tick * 4))M" 16; done
    while [ "$EPOCHSECONDS" -lt "$end" ]; do
        tresor --cluster site-a --json recovery show shop | jq .rpo_ms >>rpo
        sleep 0.5
    done
done
jq -rn --argjson a "$before" --argjson b "$(counters)" '($b[3] - $a[3]) as $points | [range(3) | ($b[.] - $a[.]) / $points * 100 | round / 100] |
    "each of \($points) points: \(.[0]) s of CPU, \(.[1]) lists, \(.[2]) log entries"'
sort -n rpo | jq -rs '"RPO in \(length) samples: median \(.[length / 2 | floor]) ms, p99 \(.[length * 0.99 | floor]) ms"'
tresor --cluster site-b --json job list --limit 1000 | jq -r --arg begun "$begun" '
    def ms: (.[:19] + "Z" | fromdate) * 1000 + ("0" + (.[19:] | rtrimstr("Z")) | tonumber * 1000);
    [.jobs[] | select((.target | test("replicate")) and .created > $begun) | (.ended | ms) - (.attempts[0].started | ms)] | sort |
    "\(length) updates of a replica by 1 MiB: median \(.[length / 2 | floor]) ms, worst \(.[-1]) ms"'

burn a
disconnect b a
begun=$EPOCHREALTIME
at b recovery failover shop --now --yes --detach
await "the first VM runs" runs b vm-0
jq -rn "\"the first VM runs \(($EPOCHREALTIME - $begun) * 10 | round / 10) s after the command\""
await "the failover is done" holds b '.run.state == "done" and .streaming == 0' recovery show shop
before=$(pack_bytes a)
for vm in vm-{0..9}; do write b "$vm" 100M 8192; done
boot a
connect a b
connect b a
start_cluster a 1
sleep 40
await "site b replicates to site a" holds b '.state == "ready" and .rpo_ms < 35000' recovery show shop
jq -rn "\"the failback sends \(($(pack_bytes a) - $before) / (80 * 1048576) * 100 | round / 100) times the guests' new data\""
