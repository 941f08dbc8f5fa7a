#!/usr/bin/env bash
# Lets a released program make what the gate opens: a vault, the folder of its coordinator, and a `cluster backup` file.
#
#   tests/released/record-stored.sh PROGRAM FOLDER      (FOLDER is tests/released/COMMIT/stored, and must not exist)
#
# It needs root for the key manager, and `scripts/install-deps.sh minio`.
set -euo pipefail
program=$(realpath "$1")
mkdir "$2"
stored=$(realpath "$2")
plan=$(realpath "$(dirname "$0")/shop.toml")
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$work"' EXIT
cd "$work"
export TRESOR_HOME=$work/home TRESOR_KEY_MANAGERS=$work/key-managers TRESOR_MACHINES_URI=off
tresor() { "$program" --quiet "$@"; }

# Prints the new point and the hash of its disk.
back_up() { # image options...
    local point
    point=$(tresor backup "$@")
    echo "$point $(sha256sum <"$1" | cut -d ' ' -f 1)"
}

add_patches() {
    local block before
    tresor vault upgrade main --yes
    head -c 96K /dev/urandom >db.img
    for block in 1 5 11 17; do
        before=$(pack_bytes)
        dd if=/dev/urandom of=db.img bs=4K seek="$block" count=1 conv=notrunc status=none
        back_up db.img >>patched.txt
    done
    # A whole chunk has at least 16 KiB.
    [ $(($(pack_bytes) - before)) -lt 8192 ]
    cat points.txt >>patched.txt
    mv patched.txt points.txt
}

pack_bytes() { find store/packs -type f -exec cat {} + | wc -c; }

add_key_manager() {
    install -D /dev/stdin key-managers/test <<'END'
#!/bin/sh
if [ "$1" = wrap ]; then base64; else base64 -d; fi
END
    tresor vault key add managed --key-manager test:backups
}

add_locked_tenant() {
    local address=127.0.0.1:19764
    export PATH=$PATH:${TRESOR_TEST_SERVERS:-${XDG_CACHE_HOME:-$HOME/.cache}/tresor/servers}/conda/bin
    export MINIO_ROOT_USER=owner MINIO_ROOT_PASSWORD=not-a-secret MINIO_UPDATE=off MINIO_BROWSER=off MINIO_CALLHOME_ENABLE=off
    export AWS_ENDPOINT=http://$address AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=owner AWS_SECRET_ACCESS_KEY=not-a-secret
    export MC_CONFIG_DIR=$work/mc MC_HOST_owner=http://owner:not-a-secret@$address
    minio server --quiet --certs-dir certs --address "$address" minio &
    timeout 120 mc ready owner
    mc mb --with-lock owner/vaults
    tresor vault create shop --store s3://vaults/shop
    tresor vault recovery-kit shop --out locked-kit.txt
    tresor vault store set shop 0 --lock 30d --yes
    head -c 20000 /dev/urandom >till.img
    back_up till.img --vault shop >locked-points.txt
    tresor point lock till --vault shop --until 2099-12-31 --yes
    tresor vault quota shop 1TiB
    tresor cluster api-token create --name shop-ci --role operator --only-vault shop >/dev/null
    mc mirror --quiet owner/vaults/shop locked-store
}

add_backup_copy() {
    local copy
    tresor vault create archive --store "file://$work/archive-store" --format 2
    tresor vault recovery-kit archive --out archive-kit.txt
    tresor policy create archived --retention 'last 3' --copy-to archive --copy-retention 'yearly 7' --yes
    tresor point copy db --vault main --to archive --keep-until 2099-12-31
    copy=$(tresor --json point list --vault archive | jq -er '.points[0].point')
    echo "$copy $(sha256sum <db.img | cut -d ' ' -f 1)" >archive-points.txt
}

tresor vault create main --store "file://$work/store" --region a
for _ in 1 2 3 4 5 6 7 8; do
    head -c 20000 /dev/urandom >web.img
    truncate -s 5M web.img
    back_up web.img
done >points.txt
tresor policy create nightly --schedule 'daily 02:00' --retention 'last 30' --yes
tresor item protect web --policy nightly
tresor point hold web --reason 'for the auditors'
parts=(store)
if tresor vault sweep --help >/dev/null 2>&1; then
    parts+=(second-store)
    tresor vault store add main "file://$work/second-store" --region b --yes
    head -n 2 points.txt | while read -r point _; do tresor point remove "$point" --forget --yes; done
    sed -i 1,2d points.txt
    tresor vault sweep main --now --yes
fi
tresor vault recovery-kit --out kit.txt
if tresor vault upgrade --help >/dev/null 2>&1; then
    parts+=(key-managers locked-store locked-kit.txt locked-points.txt)
    add_patches
    add_key_manager
    add_locked_tenant
    tresor item protect vm-1 --machine 6695eb01-f6a4-8304-79aa-97f2502e193f --vault main
    tresor recovery apply "$plan" --yes
fi
if tresor point copy --help >/dev/null 2>&1; then
    parts+=(archive-store archive-kit.txt archive-points.txt)
    add_backup_copy
    tresor item protect vm-2 --machine 6695eb01-f6a4-8304-79aa-97f2502e1940 --vault main --exclude-disk vdb
fi
tresor cluster backup cluster-backup

cp -r "${parts[@]}" points.txt kit.txt cluster-backup "$stored"
cp -r home/node/coordinator "$stored/coordinator"
# RocksDB's text logs describe the machine, and nothing reads them.
find "$stored/coordinator" -name 'LOG*' -delete
