#!/usr/bin/env bash
# Runs three coordinators and four workers on loopback, in FOLDER/cluster. It needs no root.
#
#   scripts/demo-cluster.sh story BINARY FOLDER [RAW-DISK]   backs up, kills the leader and a worker, restores and compares
#   scripts/demo-cluster.sh keep BINARY FOLDER [RAW-DISK]    keeps it running with schedules, the console and Prometheus, until Ctrl-C
set -euo pipefail

[[ $# -ge 3 && $1 =~ ^(story|keep)$ ]] || { sed -n '2,5p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
mode=$1 program=$(realpath "$2") work=$(realpath -m "$3")/cluster template=${4:-$2}
alerts=$(realpath "$(dirname "$0")/../deploy/prometheus/tresor-alerts.yaml")
unset "${!TRESOR_@}"
# Addresses that no other program on this host uses.
net=127.$((64 + $$ / 256 % 128)).$(($$ % 256))
disks=(web-1 web-2 web-3 db-1 db-2 mail)
declare -A processes

say() { echo "demo: $*" >&2; }
fail() {
    say "FAILED: $*; the logs are in $work"
    exit 1
}
tresor() { "$program" --home "$work/admin" --cluster demo --quiet "$@"; }
holds() { tresor --json "${@:2}" | jq -en "input | $1"; } # filter verb…
human() { numfmt --to=iec-i --suffix=B "$1"; }

await() { # what command…
    local deadline=$((SECONDS + 120))
    until "${@:2}" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "it never happened that $1"
        sleep 0.2
    done
}

# The kernel kills these processes when this script ends, however it ends.
start() { # name command…
    setpriv --pdeathsig KILL "${@:2}" >"$work/$1.log" 2>&1 </dev/null &
    processes[$1]=$!
    disown
}

start_cluster() {
    local number join=()
    say "starting three coordinators and four workers"
    "$program" --home "$work/c1" --json cluster init demo --address "$net.1:17420" --coordinator c1 >"$work/founded.json"
    jq -r .token "$work/founded.json" >"$work/admin.token"
    for number in 1 2 3; do
        [ $number = 1 ] || join=(--join "$net.1:17420" --token-file "$work/coordinator.token" --address "$net.$number:17420" --name "c$number")
        start "c$number" "$program" --home "$work/c$number" coordinator start --listen "$net.$number:17420" --http "$net.$number:17421" --item-metrics "${join[@]}"
        if [ $number = 1 ]; then
            tresor login "$net.1:17420" --token-file "$work/admin.token" --ca-fingerprint "$(jq -r .ca_fingerprint "$work/founded.json")" >/dev/null
            tresor cluster join-token create --role coordinator --uses 2 >"$work/coordinator.token"
        fi
        await "coordinator c$number votes" holds "[.coordinators[] | select(.role == \"voter\" and .reachable)] | length == $number" coordinator list
    done
    tresor cluster join-token create --role worker --uses 4 >"$work/worker.token"
    for number in 1 2 3 4; do
        start "w$number" "$program" --home "$work/w$number" worker start --join "$net.1:17420" --token-file "$work/worker.token" --name "w$number" \
            --metrics-address "$net.$number:17423" --serve-address "$net.$number:$((20000 + $$ % 1000 * 4 + number))" --label pool=demo
    done
    await 'the workers are ready' holds '[.workers[] | select(.state == "ready")] | length == 4' worker list
    tresor vault create main --store "file://$work/store" >/dev/null
    cp "$work/c1/coordinator/cluster.key" "$work/cluster.key"
    tresor cluster confirm-key >/dev/null
}

# Each guest writes 4 MiB of its own.
write_disks() {
    local disk
    for disk in "${disks[@]}"; do
        dd if=/dev/urandom of="$work/$disk.raw" bs=1M count=4 seek=$((1 + RANDOM % 250)) conv=notrunc iflag=fullblock status=none
    done
}

protect_disks() { # schedule
    local disk
    tresor policy create demo --schedule "$1" --retention 'last 12' --yes >/dev/null
    for disk in "${disks[@]}"; do
        dd if="$template" of="$work/$disk.raw" bs=1M count=256 conv=sparse status=none
        truncate -s 256M "$work/$disk.raw"
    done
    write_disks
    for disk in "${disks[@]}"; do tresor item protect "$disk" "$work/$disk.raw" --worker-label pool=demo --policy demo >/dev/null; done
}

for_all_disks() { # function
    local disk job jobs=()
    for disk in "${disks[@]}"; do
        "$1" "$disk" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job" || fail "$1 has failed"; done
}
back_up() { tresor --json backup --item "$1" >>"$work/$1.json"; }
restore() {
    tresor restore "$1" --to "w$((2 + RANDOM % 3)):$work/$1.restored.raw" >/dev/null
    cmp "$work/$1.raw" "$work/$1.restored.raw"
}
leader() { tresor --json coordinator list | jq -er '.coordinators[] | select(.leader) | .coordinator'; }

story() {
    local killed data new stored
    protect_disks 'daily 02:00'
    say "backing up ${#disks[@]} clones of one disk, each with changes of its own"
    for_all_disks back_up
    killed=$(leader)
    say "kill -9 of the leader $killed and of worker w1"
    kill -KILL "${processes[$killed]}" "${processes[w1]}"
    say "$(leader) is the new leader; the disks change, and are backed up again"
    write_disks
    for_all_disks back_up
    say "restoring all disks"
    for_all_disks restore
    say "cmp: all ${#disks[@]} restored disks are byte for byte equal"
    echo
    tresor coordinator list
    data=$(cd "$work" && jq -s 'map(.bytes_read) | add' "${disks[@]/%/.json}")
    new=$(cd "$work" && jq -s 'map(.bytes_new) | add' "${disks[@]/%/.json}")
    stored=$(du -sb "$work/store" | cut -f 1)
    echo
    echo "$((2 * ${#disks[@]})) backups read $(human "$data"). Deduplication left $(human "$new") ($((data / new)) to 1), and compression $(human "$stored")."
    echo "The cluster's part took $SECONDS s."
    rm "$work"/*.raw
}

keep() {
    protect_disks 'every 5m'
    for_all_disks back_up
    cat >"$work/prometheus.yaml" <<YAML
global: {scrape_interval: 5s, evaluation_interval: 15s}
rule_files: ["$alerts"]
scrape_configs:
  - job_name: tresor-coordinator
    static_configs: [{targets: [$(printf '"%s", ' "$net".{1,2,3}:17421)], labels: {cluster: demo}}]
  - job_name: tresor-worker
    static_configs: [{targets: [$(printf '"%s", ' "$net".{1,2,3,4}:17423)], labels: {cluster: demo}}]
YAML
    start prometheus prometheus --config.file "$work/prometheus.yaml" --storage.tsdb.path "$work/prometheus" --web.listen-address "$net.1:19090"
    start console "$program" --home "$work/admin" --cluster demo console --listen 127.0.0.1:0
    await 'the console listens' grep -q http:// "$work/console.log"
    await 'Prometheus listens' promtool query instant "http://$net.1:19090" up
    cat <<TEXT

The cluster backs up ${#disks[@]} changing disks every five minutes. Ctrl-C stops it.

  console      $(grep -o -m 1 'http://[^ ]*' "$work/console.log")
  Prometheus   http://$net.1:19090/
  commands     alias tresor='$program --home $work/admin --cluster demo'
  to kill      $(for name in c{1,2,3} w{1,2,3,4}; do printf '%s=%s ' "$name" "${processes[$name]}"; done)
TEXT
    trap exit INT
    while sleep 290 9>&-; do write_disks; done
}

umask 077
mkdir -p "$(dirname "$work")"
exec 9>"$work.lock"
flock --wait 5 9 || fail 'another demo cluster is running'
rm -rf "$work"
mkdir "$work"
start_cluster
"$mode"
