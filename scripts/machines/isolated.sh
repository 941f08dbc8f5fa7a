#!/usr/bin/env bash
# What all tests with whole hosts share: a bridge that leads nowhere, the directory $WORK, and assertions.
#
# Source this first, as root. It starts the calling script again in new namespaces, so all processes and mounts end with it.
# The caller defines `fail MESSAGE`, and `on HOST COMMAND` if it uses `ends`.
set -euo pipefail

control_groups() { awk -v name="${WORK##*/}" '$2 ~ "^/sys/" && ($3 == "cgroup2" || $3 == "cgroup") { print $2 "/" name }' /proc/mounts; }

if [ $$ != 1 ]; then
    WORK=$(mktemp -d -t tresor-hosts-XXXXXX)
    trap 'find $(control_groups) -depth -type d -delete 2>/dev/null || true; rm -rf --one-file-system "$WORK"' EXIT
    WORK=$WORK setpriv --pdeathsig KILL unshare --mount --net --pid --fork --kill-child --mount-proc "$0" "$@"
    exit
fi
mount -t tmpfs run /run
ip link set lo up
ip link add br0 up type bridge
mkdir "$WORK/share"

say() { printf '\n== %d s: %s\n' "$SECONDS" "$*"; }

# await WHAT COMMAND…: repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + ${AWAIT_SECONDS:-600}))
    until "${@:2}" >"$WORK/awaited" 2>&1; do
        [ $SECONDS -lt $deadline ] || { cat "$WORK/awaited"; echo "FAILED: it never happened that $1"; exit 1; } >&2
        sleep 1
    done
}

# ends HOST CODE COMMAND PATTERN…: the command ends with that code, and prints each pattern.
ends() {
    local code=0 pattern
    on "$1" "$3" >"$WORK/said" 2>&1 </dev/null || code=$?
    cat "$WORK/said"
    [ "$code" = "$2" ] || fail "$3 has ended with $code, not $2"
    for pattern in "${@:4}"; do grep -q -E -- "$pattern" "$WORK/said" || fail "$3 does not say: $pattern"; done
}
