#!/usr/bin/env bash
# Runs tests with nextest. It then names the slowest tests, and all that skipped themselves.
#
#   scripts/nextest.sh PROFILE [ARGUMENT…]
set -euo pipefail
cd "$(dirname "$0")/.."

# Many tests wait: for a process, for a disk, for each other.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) + 3))}
TEST_SKIPS=$(mktemp)
export TEST_SKIPS
trap 'rm -f "$TEST_SKIPS"' EXIT

report=target/nextest/$1/junit.xml code=0
rm -f "$report"
cargo nextest run --workspace --locked --profile "$@" || code=$?
if [ -e "$report" ]; then
    printf '\nThe slowest tests:\n'
    sed -n 's/^ *<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([0-9]*\.[0-9]\).*/\3 \2 \1/p' "$report" | LC_ALL=C sort -rn |
        awk 'NR <= 30 { printf "%7s s  %s %s\n", $1, $2, $3 }'
fi

printf '\nTests that this host skipped, wholly or in part: %d\n' "$(cut -d ' ' -f 1 "$TEST_SKIPS" | sort -u | wc -l)"
sort -u "$TEST_SKIPS" | sed 's/^/  /'
exit "$code"
