#!/usr/bin/env bash
# Runs one story of site recovery with two real clusters and libvirt daemons. It uses only its own namespaces.
# Usage, as root: test-sites.sh PROGRAM devices|pace|buckets|console|sources|random. KEEP=folder keeps the files. SEED and VMS choose the random VMs.
set -euo pipefail
[ "${3:-}" = isolated ] || exec unshare --net --pid --fork --kill-child --mount-proc "$0" "$(realpath "$1")" "$2" isolated

TRESOR=$1
WORK=$(mktemp -d -p "${KEEP:-/tmp}")
chmod 755 "$WORK"
# shellcheck source=scripts/machines/sites.sh
. "$(dirname "$0")/machines/sites.sh"
# shellcheck source=scripts/machines/random-vms.sh
. "$here/random-vms.sh"
cd "$WORK"
trap '[ $? = 0 ] || { echo "failed: $BASH_COMMAND"; tail -n 25 "$WORK"/?-{worker,gateway}.log 2>/dev/null || true; }; burn a; burn b; release_devices; [ "${KEEP:-}" ] || rm -rf "$WORK"' EXIT

at() { echo "\$ tresor --cluster site-$* ($SECONDS s)" && tresor --cluster "site-$1" "${@:2}"; }
runs() { [ "$(inside "$1" virsh -q domstate "$2")" = running ]; }
definition() { inside "$1" virsh dumpxml --inactive "$2"; }

# fails TEXT COMMAND…: the command must fail, and say this.
fails() {
    if "${@:2}" >failed.log 2>&1; then cat failed.log && false; else cat failed.log && grep -q -- "$1" failed.log; fi
}

# io SITE VM COMMAND [DISK]: QEMU accesses a disk as its guest would.
io() { inside "$1" virsh -q qemu-monitor-command --hmp "$2" "qemu-io -d /machine/peripheral/virtio-disk${4:-0}/virtio-backend \"$3\""; }

# write SITE VM BYTE and has SITE VM BYTE: the guest writes one block, and its image has that block.
write() { io "$1" "$2" "write -q -P $3 $3M 4k" && io "$1" "$2" flush; }
has() {
    local image
    image=$(inside "$1" virsh -q domblklist "$2" | awk '$1 == "vda" { print $2 }')
    await "$2 has block $3 at site $1" inside "$1" qemu-io -r -U -c "read -P $3 $3M 4k" "$image"
}

protect() { for vm in "${@:3}"; do await "the cluster sees $vm" at "$1" --vault "$2" item protect "$vm" --machine "$vm"; done; }

# apply SITE NAME LINE…: applies a plan for the vault of the same name.
apply() {
    printf '%s\n' "name = '$2'" "vault = '$2'" "sites = ['a', 'b']" "every = '${interval:-30s}'" "rpo = '${rpo:-5m}'" "${@:3}" >"$2.toml"
    at "$1" recovery apply "$2.toml" --yes
}

# make_vault PRIMARY STANDBY NAME and pair PRIMARY STANDBY NAME, with directories as stores.
make_vault() {
    at "$1" vault create "$3" --store "file:///run/store-$1/$3" --region "$1"
    at "$1" vault store add "$3" "file:///run/store-$2/$3" --region "$2" --yes
}
pair() {
    at "$1" vault export-key "$3" "$3.key" --confirm-within 1h
    at "$2" vault standby "$3" --store "file:///run/store-$2/$3" --key-file "$3.key"
    await "site $2 has all points" holds "$2" '.state != "seeding"' recovery show "$3"
}

# is_shown PRIMARY NAME: both sites have shown that they are ready.
is_shown() { sleep 2 && holds "$1" 'all(.conditions[]; .state == "true")' recovery check "$2"; }

devices() {
    local card="<model type='virtio'/><rom enabled='no'/></interface>" secret=0a81f5b2-8403-4b23-8d6d-21ccc2f80d6f
    ip link add backup-a up type bridge
    truncate -s 1M a/lib/libvirt/images/{read-only,shared,cd} {a,b}/lib/libvirt/images/tools
    install -d -m 777 a/log/consoles
    define a db "
<disk type='file'><source file='$images/read-only'/><target dev='vdb' bus='virtio'/><readonly/></disk>
<disk type='file'><source file='$images/shared'/><target dev='vdc' bus='virtio'/><shareable/><serial>quorum</serial></disk>
<disk type='file'><source file='$images/tools'/><target dev='vdd' bus='virtio'/><readonly/></disk>
<disk type='file' device='cdrom'><source file='$images/cd'/><target dev='hda'/></disk>
<interface type='bridge'><source bridge='lan-a'/><target dev='db0'/>$card
<interface type='bridge'><source bridge='backup-a'/><driver name='qemu'/><mtu size='1400'/>$card
<interface type='user'>$card
<graphics type='vnc' passwd='secret'/><video/><rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>
<watchdog model='i6300esb'/><input type='tablet'/><controller type='scsi' model='virtio-scsi'/>"
    define a web "<serial type='pty'><log file='/var/log/consoles/web.log'/></serial>"
    inside a virsh -q "destroy web; snapshot-create-as web before; start web"
    define b mail
    start_cluster a 1
    start_cluster b 1
    make_vault a b shop
    make_vault b a post
    protect a shop db web
    protect b post mail
    apply a shop '[[network]]' "a = { bridge = 'lan-a' }" "b = { bridge = 'lan-b' }" '[[step]]' "start = ['db']" '[[step]]' "start = ['web']"
    apply b post '[[step]]' "start = ['mail']" "checks = ['hook:answers']"
    printf '#!/bin/sh\n' | install -D /dev/stdin a/etc/tresor/hooks/answers
    pair a b shop
    pair b a post
    for vm in db web; do definition a $vm >$vm.xml; done

    echo "The preflight finds a missing directory at the standby, and a secret that only QEMU has at the primary."
    fails 'the host lacks /var/log/consoles' at b recovery failover shop --from site-a --yes
    install -d -m 777 b/log/consoles
    echo "<secret private='yes'><uuid>$secret</uuid></secret>" >a/lib/secret.xml
    echo "<disk type='file'><source file='$images/cd'><encryption format='luks'><secret type='passphrase' uuid='$secret'/></encryption></source><target dev='vdz'/></disk>" >a/lib/disk.xml
    inside a virsh -q "secret-define /var/lib/secret.xml; attach-device web /var/lib/disk.xml --config"
    fails 'its secret is missing' at a recovery release shop --yes
    at a recovery failback shop --from site-b --yes
    inside a virsh -q "detach-disk web vdz --config; suspend web"
    fails 'the VM is paused' at b recovery failover shop --from site-a --yes
    inside a virsh -q resume web
    at b recovery failover shop --yes --detach
    at a recovery failback shop --from site-b --yes
    holds b '.run.state == "cancelled"' recovery show shop
    at b recovery failover shop --from site-a --dry-run | tee preview.log
    [ "$(grep -c 'db: .*\(is missing\|is disconnected\)' preview.log)" = 5 ]
    runs a db
    runs a web

    echo "A new fault halts the move, and one command takes it back with all changes."
    at a recovery release shop --yes
    holds a 'any(.warnings[]; contains("its VMs are shut down"))' recovery show shop
    rmdir b/log/consoles
    fails 'web.log' at b recovery failover shop --yes
    write b db 1
    inside b virsh -q desc db --config changed
    at a recovery failback shop --from site-b --yes
    runs a web
    has a db 1
    definition a web | diff web.xml -
    definition a db | diff <(sed '/<uuid>/a\  <description>changed</description>' db.xml) -
    [ "$(inside a virsh -q snapshot-current --name web)" = before ]

    echo "The other plan has stayed where it was. Its VM is drilled, and then moves alone."
    runs b mail
    at a recovery drill mail
    write b mail 2
    at a recovery failover post --from site-b --yes
    has a mail 2
    holds a '.role == "primary" and .running == 2' recovery show shop
}

pace() {
    truncate -s 64M a/lib/slow.raw
    inside a qemu-nbd --fork -t -k /run/slow.nbd --object throttle-group,id=slow,x-bps-read=163840 \
        --image-opts driver=throttle,throttle-group=slow,file.driver=file,file.filename=/var/lib/slow.raw
    chmod 666 a/run/slow.nbd
    define a first
    define a slow "<disk type='network'><source protocol='nbd'><host transport='unix' socket='/run/slow.nbd'/></source><target dev='vdb'/></disk>"
    define a third
    start_cluster a 1
    make_vault a b shop
    protect a shop first slow third
    apply a shop '[[step]]' "start = ['*']"
    await "all VMs are replicated" holds a '.state != "seeding"' recovery show shop
    # 48 MiB at 160 KiB/s take ten times the interval.
    sleep $((45 - EPOCHSECONDS % 30))
    io a slow 'write -q -P 7 4M 48M' 1
    local end=$((SECONDS + 110))
    while [ $SECONDS -lt $end ]; do
        tresor --cluster site-a --json recovery show shop | jq '.machines[] | select(.name != "slow").rpo_ms' >>rpo
        sleep 0.5
    done
    at a job list
    echo "the worst RPO of the neighbours: $(jq -s max rpo) ms"
    holds a '.machines[] | select(.name == "slow").rpo_ms > 100000' recovery show shop
    jq -se 'max <= 45000' rpo
}

servers=${XDG_CACHE_HOME:-$HOME/.cache}/tresor/servers/conda/bin

# start_minio SITE: serves the bucket site-SITE, with object locks, on port 9001 or 9002.
start_minio() {
    local address
    address=127.0.0.1:900$(number "$1")
    export MINIO_ROOT_USER=owner MINIO_ROOT_PASSWORD=not-a-secret MINIO_UPDATE=off MINIO_BROWSER=off MC_CONFIG_DIR=$WORK/mc
    "$servers/minio" server --address "$address" "minio-$1" >"minio-$1.log" 2>&1 &
    export "MC_HOST_$1=http://owner:not-a-secret@$address"
    await "MinIO answers" "$servers/mc" mb -p --with-lock "$1/site-$1"
}

# Two new clusters with their consoles. USER_PROGRAM does everything else, and gets both sign-in links in TRESOR_TEST_LINKS.
browse() {
    local site address links=()
    start_guest db
    start_guest web
    define a mail
    inside b sh -ec "mkdir $images/fast; virsh -q 'pool-define-as fast dir --target $images/fast; pool-start fast'
        mkdir -p /etc/tresor/hooks; printf '#!/bin/sh\ntrue\n' >/etc/tresor/hooks/dns-update; chmod 755 /etc/tresor/hooks/dns-update"
    python3 -c 'from http.server import BaseHTTPRequestHandler, HTTPServer
class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()
HTTPServer(("127.0.0.1", 9099), Receiver).serve_forever()' 2>webhook.log &
    for site in a b; do
        start_minio $site
        start_cluster $site 1
        address=127.0.$(number $site).1
        daemon $site console --cluster "$address:7700" console --ca-fingerprint "$(jq -r .ca_fingerprint $site.json)" --self-signed --listen "$address:7424" &
        await "the console of site $site listens" grep '^https' $site-console.log
        links+=("$(tresor --quiet --cluster site-$site cluster sign-in link "https://$address:7424")")
    done
    for guest in db web; do await "$guest has booted" console a $guest wrote; done
    # shellcheck disable=SC2086 # The arguments are words.
    TRESOR_TEST_LINKS=${links[*]} "$USER_PROGRAM" ${USER_ARGUMENTS:-}
    holds b '.drill.state == "done"' recovery show shop
    echo "No log has a secret."
    if grep -l 'not-a-secret\|tresor_pairing_\|link=' ./?-*.log; then false; fi
}

buckets() {
    local key=transit:backups port
    export VAULT_ADDR=http://127.0.0.1:8200 TRESOR_KEY_MANAGERS=$WORK/managers PATH=$WORK/bin:$PATH
    install -D "$servers/vault" bin/vault
    install -D "$here/../../deploy/key-managers/transit" managers/transit
    echo VAULT_TOKEN=root >managers/transit.env
    vault server -dev -dev-no-store-token -dev-root-token-id=root -dev-listen-address=127.0.0.1:8200 >vault.log 2>&1 &
    await "Vault answers" env VAULT_TOKEN=root vault secrets enable transit
    VAULT_TOKEN=root vault write -f transit/keys/backups >/dev/null
    for site in b a; do
        port=900$(number $site)
        start_minio $site
        printf '%s\n' "[stores.'s3://site-$site']" "endpoint = 'http://127.0.0.1:$port'" 'allow_http = true' "region = 'us-east-1'" \
            "access_key_id = 'owner'" "secret_access_key_file = 'secret'" >>config.toml
    done
    local minio_of_a=$!
    echo not-a-secret >secret
    install -D -m 600 -t home config.toml secret
    define a db
    for site in a b; do
        inside $site sh -ec "cd $WORK; install -d -o tresor -m 700 /var/lib/tresor/worker; install -o tresor -m 600 config.toml secret /var/lib/tresor/worker"
        start_cluster $site 1
    done
    await "the vault exists" at a vault create shop --store s3://site-a/shop --region a --key-manager $key
    at a vault recovery-kit shop --out kit.txt
    at a vault store add shop s3://site-b/shop --region b --yes
    for store in 0 1; do at a vault store set shop $store --lock 30d --yes; done
    protect a shop db
    apply a shop '[[step]]' "start = ['db']" 'replica = true'
    at b vault standby shop --store s3://site-b/shop --key-manager $key
    await "both sites are ready" is_shown a shop
    at a --vault shop vault key rotate --yes

    write a db 1
    at b recovery failover shop --from site-a --yes
    write b db 2
    await "both sites are ready again" is_shown b shop
    at a recovery failback shop --from site-b --yes
    await "both sites are ready once more" is_shown a shop
    at a vault verify shop --level all
    at a vault verify shop --level locks
    echo "Of many reports, no old version or marker is left."
    [ "$("$servers/mc" ls --versions b/site-b/shop/reports/ | wc -l)" -le 2 ]

    burn a
    kill -KILL "$minio_of_a"
    at b recovery failover shop --now --yes
    has b db 1
    has b db 2
    # The command is refused while a scheduled backup of the plan runs.
    await "a backup works without the other site" at b --vault shop backup --item db
    await "the new point is locked" holds b '.immutable_until | length > 0' point show db
}

# start_gateway SITE [OPTION…]
start_gateway() {
    local site
    site=$(number "$1")
    daemon "$1" gateway worker start --serve-address "127.0.$site.8:775$site" --metrics-address "127.0.$site.8:7731" "${@:2}" &
    disown
}

# harden SITE: a gateway joins. The hypervisor becomes a source worker, and loses both stores.
harden() {
    tresor --cluster "site-$1" --json --quiet cluster join-token create --role worker | jq -r .token >"$1-gateway.token"
    start_gateway "$1" --name "$1-gateway" --join "127.0.$(number "$1").1:7700" --token-file "$WORK/$1-gateway.token"
    await "site $1 has a gateway" holds "$1" '[.workers[].state] == ["ready", "ready"]' worker list
    at "$1" worker trust "$1-kvm" source
    disconnect "$1" a
    disconnect "$1" b
}

sources() {
    define a db
    define a web
    for site in a b; do
        start_cluster $site 1
        harden $site
    done
    make_vault a b shop
    protect a shop db web
    for site in a b; do printf '#!/bin/sh\n' | install -D /dev/stdin $site/etc/tresor/hooks/up; done
    apply a shop '[[step]]' "start = ['db']" "checks = ['hook:up']" 'replica = true' '[[step]]' "start = ['web']" "checks = ['hook:up']"
    pair a b shop
    await "both sites are ready" is_shown a shop
    at b recovery drill shop

    for vm in db web; do write a $vm 1; done
    at b recovery failover shop --from site-a --yes
    for vm in db web; do write b $vm 2; done
    await "both sites are ready again" is_shown b shop
    await "the released disks are a warm replica" holds a '.machines[] | select(.name == "db").replica != ""' recovery show shop
    at a recovery failback shop --from site-b --yes
    await "both sites are ready once more" is_shown a shop
    for vm in db web; do has a $vm 2; done
    at a vault verify shop --level all

    burn a
    at b recovery failover shop --now --yes
    for vm in db web; do
        has b $vm 1
        has b $vm 2
    done
    await "a backup works without the other site" at b --vault shop backup --item db
    holds b 'tostring | contains("unconfirmed") | not' status

    echo "Site a returns. It is fenced, and saves its old disks after the failback."
    at b recovery commit shop
    boot a
    connect a b
    start_gateway a
    start_cluster a 1
    disconnect a a
    disconnect a b
    await "site b replicates to site a" holds b '.state == "ready"' recovery show shop
    await "both sites are ready after the fire" is_shown b shop
    at a recovery failback shop --from site-b --yes
    await "the old disks are held points" holds a '[.machines[].old_disks[] | select(endswith("(saved)"))] | length == 2' recovery show shop
}

# guest_has SITE VM BYTE BLOCK: a block of the guest's first disk has this byte. QEMU reports a mismatch only in its log.
guest_has() {
    io "$1" "$2" "read -q -P $3 $4M 4k" >/dev/null
    if grep -a 'Pattern verification failed\|read failed' "$1/log/libvirt/qemu/$2.log"; then echo "$2 lacks block $4 at site $1" && false; fi
}

as_previewed() { "$here/unplanned_changes.py" "$@"; }

# roll_back VM: the rollback takes a write away, and leaves the definition and a newer disk. Its safety point brings the write back.
roll_back() {
    local safety
    write a "$1" 1 >/dev/null
    tresor --cluster site-a --quiet backup --item "$1" >/dev/null
    write a "$1" 2 >/dev/null
    inside a virsh -q destroy "$1" >/dev/null
    if chance 20; then
        truncate -s 1M "a/lib/libvirt/images/$1-newer"
        inside a virsh -q attach-disk "$1" "$images/$1-newer" vdn --config >/dev/null
    fi
    if [ -e "a/lib/host/$1.variables" ]; then printf changed | dd of="a/lib/host/$1.variables" conv=notrunc status=none; fi
    definition a "$1" >before.xml
    tresor --cluster site-a --json restore "$1" --in-place --dry-run | tee preview.json | jq -e '.rolls_back and .refused == null' >/dev/null || { cat preview.json && false; }
    safety=$(tresor --cluster site-a --json --quiet restore "$1" --in-place | jq -er 'select(.rolled_back).safety_point')
    as_previewed before.xml <(definition a "$1") <(jq .devices preview.json)
    if grep -qs changed "a/lib/host/$1.variables"; then false; fi
    inside a virsh -q start "$1" >/dev/null
    guest_has a "$1" 1 1
    guest_has a "$1" 0 2
    if chance 15; then
        inside a virsh -q destroy "$1" >/dev/null
        holds a .rolled_back --quiet restore "$safety" --in-place >/dev/null
        inside a virsh -q start "$1" >/dev/null
        guest_has a "$1" 2 2
    fi
}

# Applies the plan with the mappings and consents as they are now.
apply_random() {
    local warm
    warm=$(basename -s .warm -- *.warm | jq -Rnc '[inputs]')
    apply a shop "disks_as_files = $(jq -Rnc '[inputs]' <as-files)" "$(cat -- *.mappings)" \
        '[[step]]' "start = $warm" 'replica = true' '[[step]]' "start = ['*']" >/dev/null
    await "site b has the plan" holds b ".version == $(tresor --cluster site-a --json recovery show shop | jq .version)" recovery show shop
}

# has_replicas SITE: each VM that needs a warm replica has one.
has_replicas() { holds "$1" "[.machines[] | select(.replica != \"\")] | length >= $(find . -maxdepth 1 -name '*.warm' | wc -l)" recovery show shop; }

# A problem must name a VM that lacks something, and the plan must be ready once these are mended.
mend_until_ready() {
    local vm
    await "site b has its replicas" has_replicas b
    until at b --json recovery check shop | tail -n +2 | tee check.json | jq -e '.state == "ready"' >/dev/null; do
        jq -r '.problems[]' check.json | tee problems
        grep -o '\bvm[0-9]*:' problems | tr -d : | sort -u >named
        [ -s named ]
        while read -r vm; do
            [ -e "$vm.lack" ] || { echo "false alarm: $vm lacks nothing" && false; }
            eval "$(cat "$vm.lack")" </dev/null
            mv "$vm.lack" "$vm.mended"
        done <named
        apply_random
    done
}

# move FROM TO BLOCK VERB: all VMs must run afterwards, with their last write, and differ only where the preview said so.
move() {
    local vm
    await "site $2 is ready" holds "$2" '.state == "ready"' recovery check shop
    tresor --cluster "site-$2" --json recovery "$4" shop --from "site-$1" --dry-run >preview.json
    for vm in "${vms[@]}"; do write "$1" "$vm" "$3" && definition "$1" "$vm" >"$vm.before"; done
    at "$2" recovery "$4" shop --from "site-$1" --yes >"$4.log" || { cat "$4.log" && false; }
    await "all disks are local" holds "$2" '.streaming == 0' recovery show shop
    for vm in "${vms[@]}"; do
        runs "$2" "$vm"
        guest_has "$2" "$vm" 1 1
        guest_has "$2" "$vm" "$3" "$3"
        as_previewed "$vm.before" <(definition "$2" "$vm") <(jq ".machines[] | select(.name == \"$vm\").devices" preview.json)
    done
}

random() {
    local vms=() vm number interval=2m rpo=30m
    RANDOM=${SEED:-1}
    prepare_sites
    define a unwritten
    if guest_has a unwritten 1 1; then false; fi
    for number in $(seq "${VMS:-50}"); do random_vm "$number" && vms+=("vm$number"); done
    start_cluster a 1
    start_cluster b 1
    make_vault a b shop
    for vm in "${vms[@]}"; do
        local shared=()
        [ ! -e "$vm.shares" ] || shared=(--exclude-disk vds)
        await "the cluster sees $vm" at a --vault shop item protect "$vm" --machine "$vm" "${shared[@]}"
        roll_back "$vm"
    done
    echo "${#vms[@]} VMs are rolled back after $SECONDS s"
    for vm in "${vms[@]}"; do definition a "$vm" >"$vm.home"; done
    printf '%s\n' "name = 'shop'" "vault = 'shop'" "sites = ['a', 'b']" '[[step]]' "start = ['*']" >shop.toml
    at a recovery apply shop.toml --yes >/dev/null
    pair a b shop
    apply_random
    mend_until_ready
    echo "the preflight has found what $(find . -maxdepth 1 -name '*.mended' | wc -l) VMs lacked"
    move a b 3 failover
    move b a 4 failback
    for vm in "${vms[@]}"; do
        # Only image files, firmware variables and the generation id may be new at home.
        local own='/^ *<\(source \(dev\|protocol\|network\|bridge\)\|mac\|shareable\|readonly\)/p'
        diff <(sed -n "$own" "$vm.home") <(definition a "$vm" | sed '/<metadata>/,/<\/metadata>/d' | sed -n "$own")
    done
    # Site b is the standby again, and rehearses each VM that has come home.
    await 'no rehearsal has left a file' has_no_rehearsal_files
}

has_no_rehearsal_files() { ! find ?/lib -name '*tresor-rehearsal*' | grep .; }

boot a
boot b
connect a b
connect b a
case $2 in
devices) devices ;;
pace) pace ;;
buckets) buckets ;;
console) browse ;;
sources) sources ;;
random) random ;;
*) exit 2 ;;
esac
