#!/usr/bin/env bash
# Runs the gate, and stops at the first step that fails. The Makefile calls this; docs/internals/testing.md describes the tiers.
set -euo pipefail
cd "$(dirname "$0")/.."
# The gate has its own seeds, whatever a replay has left in the shell.
unset TEST_TIER TEST_SEED PROPTEST_RNG_SEED PROPTEST_CASES TRESOR_SEED TRESOR_SEEDS

timings=()
step() { # title command...
    local title=$1 start=$SECONDS
    shift
    printf '\n==> %s: %s\n' "$title" "$*"
    "$@" || { printf '\nFAILED: %s (%s)\n' "$title" "$*"; exit 1; }
    timings+=("$title $((SECONDS - start))s")
}

# Every command names the whole workspace and the default features, so that nothing is compiled twice.
# These targets leave out the programs of the benchmarks.
targets=(--lib --test '*')
step format cargo fmt --all -- --check
step scripts scripts/lint-scripts.sh
step 'build and lints' scripts/linted.sh cargo test --no-run --workspace --locked "${targets[@]}"
step suites scripts/long_tier.py check
step tests scripts/nextest.sh default "${targets[@]}"

printf '\nall passed in %ds:' "$SECONDS"
printf ' %s,' "${timings[@]}" | sed 's/,$//'
echo
