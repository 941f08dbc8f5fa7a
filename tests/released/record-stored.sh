#!/usr/bin/env bash
# Lets a released program make what the gate opens: a vault, the folder of its coordinator, and a `cluster backup` file.
#
#   tests/released/record-stored.sh PROGRAM FOLDER      (FOLDER is tests/released/COMMIT/stored, and must not exist)
set -euo pipefail
program=$(realpath "$1")
mkdir "$2"
stored=$(realpath "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
export TRESOR_HOME=$work/home
tresor() { "$program" --quiet "$@"; }

tresor vault create main --store "file://$work/store"
for _ in 1 2 3 4 5 6 7 8; do
    head -c 20000 /dev/urandom >web.img
    truncate -s 5M web.img
    echo "$(tresor backup web.img) $(sha256sum <web.img | cut -d ' ' -f 1)"
done >points.txt
tresor policy create nightly --schedule 'daily 02:00' --retention 'last 30' --yes
tresor item protect web --policy nightly
tresor point hold web --reason 'for the auditors'
stores=(store)
if tresor vault sweep --help >/dev/null 2>&1; then
    stores+=(second-store)
    tresor vault store add main "file://$work/second-store" --yes
    head -n 2 points.txt | while read -r point _; do tresor point remove "$point" --forget --yes; done
    sed -i 1,2d points.txt
    tresor vault sweep main --now --yes
fi
tresor vault recovery-kit --out kit.txt
tresor cluster backup cluster-backup

cp -r "${stores[@]}" points.txt kit.txt cluster-backup "$stored"
cp -r home/node/coordinator "$stored/coordinator"
# RocksDB's text logs describe the machine, and nothing reads them.
find "$stored/coordinator" -name 'LOG*' -delete
