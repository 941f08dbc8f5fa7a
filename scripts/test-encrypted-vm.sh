#!/usr/bin/env bash
# Backs up a real guest with LUKS disks and an encrypted TPM, and boots it on a second libvirt that never had its secrets.
# Usage, as root: test-encrypted-vm.sh PROGRAM. It uses only its own namespaces.
set -euo pipefail
[ "${2:-}" = isolated ] || exec unshare --net "$0" "$(realpath "$1")" isolated

TRESOR=$1 WORK=$(mktemp -d)
chmod 755 "$WORK"
# shellcheck source=scripts/machines/sites.sh
. "$(dirname "$0")/machines/sites.sh"
cd "$WORK"
trap '[ $? = 0 ] || { echo "failed: $BASH_COMMAND"; tail -n 25 ./?-worker.log; }; burn a; burn b; [ "${KEEP:-}" ] || rm -rf "$WORK"' EXIT
export TRESOR_LOG=info,tresor_worker=debug

at() { echo "\$ tresor $* ($SECONDS s)" >&2 && TRESOR_LOG=error tresor --cluster "site-$1" "${@:2}"; }
has_booted() { inside "$1" virsh domifaddr "$2" --source agent; }
# encrypted SITE VM COUNT: how many of the files that QEMU has open are LUKS images.
encrypted() {
    inside "$1" virsh qemu-monitor-command "$2" '{"execute": "query-named-block-nodes"}' | jq -e "[.return[] | select(.encrypted)] | length == $3"
}

for site in a b; do
    boot $site
    install -D /dev/stdin $site/etc/tresor/key-managers/test <<'MANAGER'
#!/bin/sh
[ "$1" = wrap ] || direction=-d
exec openssl enc $direction -aes-256-cbc -iter 1 -pass "pass:$2"
MANAGER
    # These wrappers log the arguments of every tool that gets a secret.
    install -m 666 /dev/null $site/run/arguments.log
    inside $site mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
    for tool in virsh qemu-img qemu-nbd; do
        printf '#!/bin/sh\necho "$*" >>/run/arguments.log; exec /usr/bin/%s "$@"\n' $tool | inside $site install /dev/stdin /usr/local/bin/$tool
    done
done
export PATH=/usr/local/bin:$PATH
connect a b
connect b a

# The disks' secret is readable, and the TPM's is private.
disk=11111111-1111-1111-1111-111111111111 tpm=22222222-2222-2222-2222-222222222222
printf hunter2-of-the-disk >$disk
printf hunter2-of-the-tpm >$tpm
echo "<secret><uuid>$disk</uuid><usage type='volume'><volume>/db disk</volume></usage></secret>" >$disk.xml
echo "<secret private='yes'><uuid>$tpm</uuid><usage type='vtpm'><name>db</name></usage></secret>" >$tpm.xml
for uuid in $disk $tpm; do inside a virsh -q "secret-define $WORK/$uuid.xml; secret-set-value $uuid --plain --file $WORK/$uuid"; done
start_guest db
inside a virsh -q "destroy db; undefine db"
own=a/lib/libvirt/images
convert() { await "QEMU encrypts" qemu-img convert --object "secret,id=s,file=$disk" -f raw -O "$2" -o "$3" "$own/db-$1.raw" "$own/db-$1.luks"; }
convert vda qcow2 encrypt.format=luks,encrypt.key-secret=s,encrypt.iter-time=10
convert vdb luks key-secret=s,iter-time=10
luks() { echo "<encryption format='luks'><secret type='passphrase' $1/></encryption></source>"; }
sed -i -e "s|vda.raw'/>|vda.luks'>$(luks "uuid='$disk'")<driver type='qcow2'/>|" -e "s|vdb.raw'/>|vdb.luks'>$(luks "usage='/db disk'")|" \
    -e "s|<video/>|&<tpm model='tpm-tis'><backend type='emulator' version='2.0'><encryption secret='$tpm'/></backend></tpm>|" $own/db.xml
inside a virsh -q "define $images/db.xml; start db"
machine=$(inside a virsh -q domuuid db)
start_cluster a 1
start_cluster b 1
at a vault create main --store file:///run/store-a/main --region a --key-manager test:shared
at a vault recovery-kit main --out kit.txt
at a vault store add main file:///run/store-b/main --region b --yes
at a policy create nightly --schedule 'daily 02:00' --yes
await "the guest has booted" has_booted a db
await "the cluster sees the guest" at a item protect db --machine db --policy nightly
grep 'key access: WARNING.*TPM' awaited.log

# A missing secret stops no backup, and the scratch files are encrypted.
job=$(at a --json backup --item db --limit-upload 10kB/s --detach | jq .job)
await "QEMU has two disks and two scratch files with LUKS" encrypted a db 4
at a limit remove job "$job"
await "the backup ends" holds a '.state == "done"' job show "$job"
at a point show db | grep 'secret of the TPM'
{ at a status || true; } | grep 'secret of the TPM'
at a restore db --machine a-kvm:copy --dry-run | grep 'key access: WARNING'
install -D -m 600 $tpm "a/etc/tresor/secrets/$machine/$tpm"
printf hunter2-for-recovery >"a/etc/tresor/secrets/$machine/bitlocker.txt"
old=$(at a backup --item db)
at a restore db --machine a-kvm:copy --dry-run | grep 'key access: OK'
[ "$(inside a virsh -q secret-list | wc -l)" = 2 ]

# The other site drills the VM, and takes it over with its replica. The last point is of a VM that is off.
cat >shop.toml <<'PLAN'
name = "shop"
vault = "main"
sites = ["a", "b"]
every = "1h"
network = [{ a = { bridge = "lan-a" }, b = { bridge = "lan-b" }, gateway = "10.1.0.1/24" }]
step = [{ start = ["db"], replica = true, checks = ["agent"] }]
PLAN
at a recovery apply shop.toml --yes
await "site b has both points" holds a '.stores[1].points >= 2' vault store list main
inside b /run/tresor --cluster site-b vault standby main --store file:///run/store-b/main --key-manager test:shared
await "site b is ready" holds b '.state == "ready" and .machines[0].replica != ""' recovery show shop
at b recovery drill shop
[ -z "$(inside b virsh -q secret-list)" ]
at b recovery failover shop --from site-a --yes
encrypted b db 2
await "the guest has found its writes" console b db found
[ "$(console b db found)" -ge "$(console a db wrote)" ]

# The new secrets are private, and still reach the next point.
inside b virsh -q destroy db
await "no other backup runs" at b backup --item db
for way in start start-now; do
    at b restore db --machine b-kvm:$way --$way
    await "the restored guest has booted" has_booted b $way
    encrypted b $way 2
    uuid=$(inside b virsh -q domuuid $way)
    cmp "a/etc/tresor/secrets/$machine/bitlocker.txt" "b/lib/tresor/worker/machine-secrets/$uuid/bitlocker.txt"
    inside b virsh -q destroy $way
done
# A point from before the failover has the old secret, but the VM needs its new one.
image=$(inside b virsh -q domblklist db | awk '/vda/ { print $2 }')
at b restore "$old" --disk vda --to "b-kvm:$image" --in-place
at b restore "$old" --disk vda --to "b-kvm:$image" --overwrite
inside b virsh -q "start --paused db"
# libvirt logs here when it makes a new TPM, instead of opening the old one.
if grep -r 'vTPM manufacturing' b/log; then false; fi
grep -rq 'vTPM manufacturing' a/log

for site in a b; do
    inside $site env TRESOR_HOME="$WORK/home" /run/tresor --cluster site-$site support-bundle --output "$WORK/$site.tar.zst"
    tar -xOf $site.tar.zst >bundle-$site.log
done
grep -q secret-set-value b/run/arguments.log
if grep -ra -e hunter2 -e "$(printf hunter | base64)" -e tresor-random- ./*.log ./?/run/arguments.log ./?/log store-?; then false; fi
