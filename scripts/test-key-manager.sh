#!/usr/bin/env bash
# Runs a real cluster with a real key manager: create, back up, rotate, revoke, grant again, lose the cluster, and restore.
# Usage, as root: test-key-manager.sh PROGRAM transit|aws-kms|pkcs11. It has its own network and PID namespace.
set -euo pipefail
[ "${3:-}" = isolated ] || exec unshare --net --pid --fork --kill-child --mount-proc "$0" "$(realpath "$1")" "$2" isolated

servers=${TRESOR_TEST_SERVERS:-${XDG_CACHE_HOME:-$HOME/.cache}/tresor/servers}
TRESOR=$1 WORK=$(mktemp -d) manager=$2 address=127.0.0.1:7700
# shellcheck source=scripts/machines/sites.sh
. "$(dirname "$0")/machines/sites.sh"
install -D "$here/../../deploy/key-managers/$manager" "$WORK/managers/$manager"
cd "$WORK"
trap '[ $? = 0 ] || { echo "failed: $BASH_COMMAND"; tail -n 25 ./*.log; }; kill -KILL $(jobs -p) 2>/dev/null; rm -rf "$WORK"' EXIT
ip link set lo up
export PATH=$servers/python/bin:$servers/conda/bin:$PATH HOME=$WORK TRESOR_KEY_MANAGERS=$WORK/managers
export TRESOR_TEST_FASTER=4 TRESOR_TEST_WHOLE_LEASES=yes TRESOR_LOG=info

case $manager in
transit)
    export VAULT_ADDR=http://127.0.0.1:8200
    vault server -dev -dev-no-store-token -dev-root-token-id=root -dev-listen-address=127.0.0.1:8200 >server.txt 2>&1 &
    admin() { VAULT_TOKEN=root vault "$@"; }
    await "Vault answers" admin secrets enable transit
    admin write -f transit/keys/backups >/dev/null
    allow() { printf 'path "transit/%s/backups" { capabilities = ["update"] }\n' "$@" | admin policy write tresor -; }
    grant() { allow encrypt decrypt; }
    revoke() { allow encrypt; }
    rotate() { admin write -f transit/keys/backups/rotate >/dev/null; }
    retire() { admin write transit/keys/backups/config min_decryption_version=2 >/dev/null; }
    grant
    echo 'path "auth/token/renew-self" { capabilities = ["update"] }' | admin policy write renew -
    periodic=$(admin token create -no-default-policy -policy=tresor -policy=renew -period=168h -field=token)
    echo "VAULT_TOKEN=$periodic" >managers/transit.env
    key=transit:backups
    ;;
aws-kms)
    export AWS_ENDPOINT_URL=http://127.0.0.1:5000 AWS_DEFAULT_REGION=us-east-1 AWS_EC2_METADATA_DISABLED=true
    export AWS_ACCESS_KEY_ID=testing AWS_SECRET_ACCESS_KEY=testing
    moto_server -H 127.0.0.1 -p 5000 >server.txt 2>&1 &
    await "moto answers" curl --noproxy '*' -s "$AWS_ENDPOINT_URL/moto-api/"
    id=$(aws kms create-key --query KeyMetadata.KeyId --output text)
    # moto decrypts despite a disabled key or a key policy, so the alias is what gets revoked.
    grant() { aws kms create-alias --alias-name alias/backups --target-key-id "$id"; }
    revoke() { aws kms delete-alias --alias-name alias/backups; }
    rotate() { aws kms rotate-key-on-demand --key-id "$id"; }
    retire() { :; }
    grant
    key=aws-kms:alias/backups
    ;;
pkcs11)
    export SOFTHSM2_CONF=$WORK/softhsm.conf PKCS11_MODULE=/usr/lib/softhsm/libsofthsm2.so
    mkdir tokens
    echo "directories.tokendir = $WORK/tokens" >"$SOFTHSM2_CONF"
    softhsm2-util --init-token --free --label backups --pin pin-of-tresor --so-pin 5678
    # SoftHSM rewrites its token file at each login, and a concurrent process then finds no token. So all calls take a lock.
    pkcs11-tool() { flock "$SOFTHSM2_CONF" pkcs11-tool "$@"; }
    admin() { pkcs11-tool --module "$PKCS11_MODULE" --token-label backups --login --pin "$@"; }
    admin pin-of-tresor --keygen --key-type AES:32 --id 01 --sensitive
    grant() { admin another --change-pin --new-pin pin-of-tresor; }
    revoke() { admin pin-of-tresor --change-pin --new-pin another; }
    rotate() { admin pin-of-tresor --keygen --key-type AES:32 --id 02 --sensitive && key=pkcs11:backups/02; }
    retire() { admin pin-of-tresor --delete-object --type secrkey --id 01; }
    echo PKCS11_PIN=pin-of-tresor >managers/pkcs11.env
    declare -f pkcs11-tool >>managers/pkcs11.env
    key=pkcs11:backups/01
    ;;
esac

at() { echo "\$ tresor $* ($SECONDS s)" >&2 && TRESOR_LOG=error tresor --cluster site-a "$@"; }
alone() { TRESOR_HOME=$WORK/bare tresor --store "file://$WORK/store" "$@"; }
fails() { if "${@:2}" >failed.log 2>&1; then false; else grep -- "$1" failed.log; fi; }
metric() { curl --noproxy '*' -s 127.0.0.1:7701/metrics | grep "^tresor_coordinator_vault_key_$1{.* $2\$"; }
coordinator() {
    "$TRESOR" coordinator start --data c1 --listen $address --http 127.0.0.1:7701 >>coordinator.log 2>&1 &
    echo $! >coordinator.pid
}
worker() {
    # Workers have no key manager.
    TRESOR_KEY_MANAGERS=/nonexistent "$TRESOR" worker start --data w1 --metrics-address 127.0.0.1:7731 "$@" >>worker.log 2>&1 &
    echo $! >worker.pid
}
crash() { for node; do kill -KILL "$(cat "$node.pid")" && wait "$(cat "$node.pid")" 2>/dev/null || true; done; }
found() {
    tresor --json cluster "$@" --address $address --coordinator c1 --data c1 >founded.json
    coordinator
    jq -r .token founded.json >token
    await "the cluster answers" tresor login $address --name site-a --token-file token --ca-fingerprint "$(jq -r .ca_fingerprint founded.json)"
    at --json cluster join-token create --role worker | jq -r .token >join.token
    worker --join $address --token-file join.token --name w1
    await "the worker is ready" holds a 'any(.workers[]; .state == "ready")' worker list
}
round_trip() {
    head -c 1M /dev/urandom >disk.raw
    at backup --item web
    at restore web --to "w1:$WORK/back.raw" --overwrite
    cmp disk.raw back.raw
}

found init site-a
head -c 1M /dev/urandom >disk.raw
at vault create main --store "file://$WORK/store" --key-manager "$key"
at item protect web "w1:$WORK/disk.raw" | grep 'key access: WARNING'
at vault recovery-kit main --out kit.txt
round_trip
metric access_ok 1
[ "$manager" != transit ] || admin token lookup -format=json "$periodic" | jq -e .data.last_renewal_time
at vault upgrade main --yes
holds a '.format == 2' vault show main

packs=$(find store/packs -type f | sort)
rotate
at vault key rotate --key-manager "$key"
retire
[ "$packs" = "$(find store/packs -type f | sort)" ]

if [ "$manager" = pkcs11 ]; then
    # A copy of the coordinator's directory has what a kill at that moment leaves. The store is then before, in or after its change.
    for step in queued written deleted; do
        crash worker
        "$TRESOR" --cluster site-a vault key rotate >rotate.log 2>&1 &
        echo $! >command.pid
        await "the rotation is queued" holds a 'any(.jobs[]; .kind == "keys" and .state != "done" and .state != "failed" and .state != "cancelled")' job list
        crash command
        pkill -STOP -F coordinator.pid && cp -a c1 c1.then && cp -a store/keys keys.then && pkill -CONT -F coordinator.pid
        if [ $step != queued ]; then
            worker
            await "the old revision is deleted" test ! -e "store/keys/$(ls keys.then)"
        fi
        crash worker coordinator
        [ $step != written ] || cp -a keys.then/. store/keys
        rm -r c1 keys.then && mv c1.then c1
        alone point list --key-manager "$key"
        coordinator
        worker
        await "the keys work after a kill" at vault key check
        round_trip
    done
fi

# A revocation only warns while the loan lasts. These checks need the full hour, because a busy host takes seconds for each unwrap.
revoke
fails WARNING at vault key check
metric access_ok 0
fails "key manager $key" at vault key rotate
metric locked 0
grant

# From here on, an hour of the loan lasts 32 seconds. A restart makes the worker forget its longer loan.
crash coordinator worker
TRESOR_TEST_KEY_CHECK_MS=8000 coordinator
worker
await "the keys work" at vault key check
head -c 20M /dev/urandom >slow.raw
slow=$(at --json backup "w1:$WORK/slow.raw" --item slow --limit-upload 10kB/s --detach | jq .job)
await "the slow backup runs" holds a '.state == "running"' job show "$slow"
TRESOR_TEST_KEY_CHECK_MS=8000 alone serve web --key-manager "$key" --listen "$WORK/nbd" >serve.log 2>&1 &
await "a standalone export runs" test -S nbd
revoke
await "the loan ends" metric locked 1
await "the leader notices the revocation" metric access_ok 0
await "the slow backup stops" holds a '.state != "running"' job show "$slow"
await "the export ends" test ! -S nbd
grep 'no longer gives the key' serve.log
fails locked at restore web --to "w1:$WORK/revoked.raw"
{ at status || true; } | grep 'is locked'
fails "key manager $key" alone point list --key-manager "$key"
fails 'key' tresor cluster vault-key --store "file://$WORK/store" --cluster-key c1/cluster.key platform.key
# A kit opens a locked vault for a key job, and for no other job.
fails 'first add a key manager' at vault key add spare --new-key-file spare.key --recovery-kit kit.txt
holds a '.state != "running"' job show "$slow"

grant
at vault key check
at limit remove job "$slow"
await "the slow backup ends" holds a '.state == "done"' job show "$slow"
crash coordinator
coordinator
await "the keys work" at vault key check
round_trip
cp -a store/catalog catalog.then
at vault key rotate

# The cluster is lost before its catalogue has the new secret.
crash worker coordinator
rm -r store/catalog && mv catalog.then store/catalog
mv c1/cluster.key .
rm -r c1 w1 home
alone restore web --key-manager "$key" --to alone.raw
cmp disk.raw alone.raw
alone restore web --recovery-kit kit.txt --to kit.raw
cmp disk.raw kit.raw
found restore --from-store "file://$WORK/store" --cluster-key cluster.key --key-manager "$key" --yes
await "the vault is ready" holds a '.state == "ready"' vault show main
round_trip
