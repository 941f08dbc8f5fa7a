#!/usr/bin/env bash
# Runs a cargo command, and fails if it prints a warning.
#
# clippy compiles our crates (RUSTC_WORKSPACE_WRAPPER), so one build gives programs and lints. Cargo repeats the warnings of fresh crates.
set -euo pipefail

output=$(mktemp)
trap 'rm -f "$output"' EXIT
CARGO_TERM_COLOR=never "$@" 2>&1 | tee "$output" | sed -u '/^ *Executable /d'
if grep -q '^warning' "$output"; then
    echo 'a warning fails the build' >&2
    exit 1
fi
