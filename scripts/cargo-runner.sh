#!/usr/bin/env bash
# Gives each test of a plain `cargo test` its own process, as nextest does. Cargo starts all programs through this script.
#
# Our tests need that. They disable safety rules, trace child processes, count a process's I/O, and draw keys from its seed.
set -euo pipefail

program=$1
shift
# Some benchmark programs have no test harness.
if [[ -n ${NEXTEST:-} || $program != */deps/* || ${CARGO_PKG_NAME:-} == tresor-benches ]]; then
    exec "$program" "$@"
fi

threads=${RUST_TEST_THREADS:-$(($(nproc) + 3))}
selection=() runs_ignored='' shows_output='' quiet=''
arguments=("$@")
while [ $# -gt 0 ]; do
    case $1 in
        --list | --bench | --help | -h) exec "$program" "${arguments[@]}" ;;
        # This script has only one format.
        --format) shift ;;
        --format=*) ;;
        --test-threads) threads=${2:-} && shift ;;
        --test-threads=*) threads=${1#*=} ;;
        --nocapture | --no-capture | --show-output) shows_output=yes ;;
        --quiet | -q) quiet=yes ;;
        --ignored | --include-ignored) runs_ignored=yes && selection+=("$1") ;;
        *) selection+=("$1") ;;
    esac
    shift || true
done
[[ $threads =~ ^[1-9][0-9]*$ ]] || { echo "the number of test threads must be above 0, not '$threads'" >&2; exit 2; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
touch "$work"/{ignored,passed,skips}
list() { "$program" --list --format terse "$@" "${selection[@]}" | sed -n 's/: test$//p' | sort; }
list >"$work/all"
[ -n "$runs_ignored" ] || list --ignored >"$work/ignored"
comm -23 "$work/all" "$work/ignored" >"$work/chosen"

run_one() { # test
    local log=$work/$$.log
    if [ -n "$shows_output" ]; then exec 3>&1; else exec 3>"$log"; fi
    trap 'echo "test $1 was interrupted"; exit 130' INT
    if NEXTEST_TEST_NAME=$1 TEST_SKIPS=$work/skips "$program" --exact "$1" --include-ignored --nocapture >&3 2>&3 3>&-; then
        echo "$1" >>"$work/passed"
        [ -n "$quiet" ] || echo "test $1 ... ok"
    else
        echo "test $1 ... FAILED"
        [ -n "$shows_output" ] || sed '/^test result: /d; s/^/    /' "$log"
    fi
}

printf '\nrunning %d tests\n' "$(wc -l <"$work/all")"
[ -n "$quiet" ] || sed 's/.*/test & ... ignored/' "$work/ignored"
# The test inherits none of these definitions.
definitions=$(declare -p program work quiet shows_output && declare -f run_one)
xargs -r -n 1 -P "$threads" bash -c "$definitions; run_one \"\$1\"" - <"$work/chosen"

sort -u "$work/skips" | sed 's/^/skipped: /'
sort "$work/passed" | comm -23 "$work/chosen" - >"$work/failed"
result=ok
if [ -s "$work/failed" ]; then
    result=FAILED
    printf '\nfailures:\n'
    sed 's/^/    /' "$work/failed"
fi
printf '\ntest result: %s. %d passed; %d failed; %d ignored; finished in %ds\n\n' \
    $result "$(wc -l <"$work/passed")" "$(wc -l <"$work/failed")" "$(wc -l <"$work/ignored")" $SECONDS
[ $result = ok ] || exit 101
