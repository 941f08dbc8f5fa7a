#!/usr/bin/env bash
# Shows site recovery on one machine, with real guests: a drill, a fire, a failover, the old site's return, a failback and a planned move.
# It counts the writes that each guest loses, and fails if a promise is broken. It needs root, and uses only its own namespaces.
# Usage: demo-failover.sh PROGRAM. KEEP=folder keeps the files.
set -euo pipefail
[ "$(id -u)" = 0 ] || { echo "the demo needs root, because it starts two libvirt daemons" >&2 && exit 1; }
[ "${2:-}" = isolated ] || exec unshare --net "$0" "$(realpath "$1")" isolated

TRESOR=$1
WORK=$(mktemp -d -p "${KEEP:-/tmp}")
chmod 755 "$WORK"
# shellcheck source=scripts/machines/sites.sh
. "$(dirname "$0")/machines/sites.sh"
cd "$WORK"
trap '[ $? = 0 ] || tail -n 25 "$WORK"/?-worker.log; burn a; burn b; [ "${KEEP:-}" ] || rm -rf "$WORK"' EXIT

say() { printf '\n== %s (%d s)\n' "$1" "$SECONDS"; }
at() { echo "\$ tresor --cluster site-$*" && tresor --cluster "site-$1" "${@:2}"; }
has_no_vm() { [ -z "$(inside "$1" virsh -q list --name "${@:2}")" ]; }
is_ready() { holds "$1" '.state == "ready" and .role == "standby" and .machines[0].replica != ""' recovery show shop; }
pack_bytes() { find "store-$1/main/packs" -type f -printf '%s\n' | jq -s add; }

# count_lost FROM TO MOST: a guest writes at most once a second.
count_lost() {
    for guest in db web; do
        local wrote found
        wrote=$(console "$1" $guest wrote) found=$(console "$2" $guest found)
        echo "$guest acknowledged $wrote writes at site $1, and found $found at site $2; it may lose $3"
        [ $((wrote - found)) -le "$3" ]
    done
}

say "Two sites, each with libvirt, a cluster and a store"
boot a
boot b
connect a b
connect b a
start_guest db
start_guest web
start_cluster a 3
start_cluster b 1
for site in a b; do
    # shellcheck disable=SC2016
    printf '#!/bin/sh\n[ $1 = drill ] || echo "$* $TRESOR_MACHINES" >/var/lib/tresor/announced\n' | install -D /dev/stdin $site/etc/tresor/hooks/announce
done
at a vault create main --store file:///run/store-a/main --region a
at a vault store add main file:///run/store-b/main --region b --yes
at a policy create nightly --schedule 'daily 02:00' --yes
for guest in db web; do
    await "$guest has booted" inside a virsh domifaddr $guest --source agent
    await "the cluster sees $guest" tresor --cluster site-a item protect $guest --machine $guest --policy nightly
done

say "Pairing"
cat >shop.toml <<'PLAN'
name = "shop"
vault = "main"
sites = ["a", "b"]
every = "30s"
application_every = "1h"
rpo = "2m"

[[network]]
a = { bridge = "lan-a" }
b = { bridge = "lan-b" }
gateway = "10.1.0.1/24"

[[step]]
start = ["db"]
replica = true
checks = ["agent", "port 80"]

[[step]]
start = ["web"]
checks = ["port 80"]

[[step]]
hook = "announce"
PLAN
at a recovery apply shop.toml --yes
at a vault export-key main main.key
at b vault standby main --store file:///run/store-b/main --key-file main.key
await "site b is ready" is_ready b
at b recovery show shop

say "A drill of the whole plan"
at b recovery drill shop

say "Site a burns"
burn a
disconnect b a
at b recovery failover shop --now --yes
count_lost a b 45
grep 10.2.0 b/lib/tresor/announced
at b recovery commit shop

say "Power returns to site a before the link does, and its VMs stay off"
before=$(pack_bytes a) replicated=$(pack_bytes b)
boot a
start_cluster a 3
await "site a waits" holds a .waits_for_boot recovery show shop
has_no_vm a

say "The link returns, and site a is fenced"
connect a b
linked=$SECONDS
await "site a is fenced" has_no_vm a --all
echo "fenced after $((SECONDS - linked)) s"
connect b a
await "site b replicates to site a" holds b '.state == "ready"' recovery show shop
await "site a is ready" is_ready a

say "Failback"
at a recovery failback shop --from site-b --yes
count_lost b a 0
has_no_vm b --all
echo "site a received $(($(pack_bytes a) - before)) bytes of packs; the vault had $replicated, and has $(pack_bytes b)"
await "the old disks are held points" holds a '[.machines[].old_disks[] | select(endswith("(saved)"))] | length == 2' recovery show shop
at a point list db

say "A planned move, onto the disks that site b has kept"
await "site a replicates to site b" holds a '.state == "ready"' recovery show shop
await "site b is ready" is_ready b
at b recovery failover shop --from site-a --yes
count_lost a b 0
say "No promise was broken"
