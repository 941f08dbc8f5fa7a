#!/usr/bin/env bash
# Measures backups and restores with a store that is far away: `make bench-far` calls it. The store is moto, a server for S3, on this machine.
#
# TRESOR=program   DISK=raw image (default: the machine `web` of the small set)   ROUNDS=3   WORK=folder for homes and restored disks
set -euo pipefail
cd "$(dirname "$0")/.."
cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
release=${CARGO_TARGET_DIR:-target}/release
python=${TRESOR_TEST_SERVERS:-$cache/servers}/python/bin
work=${WORK:-$cache/bench}

disk=${DISK:-$(scripts/disks.sh --small)/day1/web.raw}
scripts/install-deps.sh moto
mkdir -p "$work"

port=$("$python/python" -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
"$python/moto_server" -H 127.0.0.1 -p "$port" >"$work/moto.log" 2>&1 &
server=$!
trap 'kill "$server"' EXIT
curl --silent --show-error --fail --noproxy '*' --retry 30 --retry-delay 1 --retry-connrefused -o /dev/null -X PUT "http://127.0.0.1:$port/bucket" 2>>"$work/moto.log" ||
    { echo "bench-far: the server for S3 did not start; $work/moto.log says why" >&2; exit 1; }

"$release/tresor-far" --disk "$disk" --s3 "127.0.0.1:$port" --work "$work" --tresor "${TRESOR:-$release/tresor}" --rounds "${ROUNDS:-3}" --out benches/results
