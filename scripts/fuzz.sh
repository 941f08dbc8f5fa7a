#!/usr/bin/env bash
# Runs the fuzz targets with libFuzzer, on stable Rust. `make fuzz` calls it.
#
#   scripts/fuzz.sh build
#   scripts/fuzz.sh run SECONDS [PATTERN]    each matching target for that time, JOBS at once (default: one for each core)
set -euo pipefail
cd "$(dirname "$0")/.."

program=${CARGO_TARGET_DIR:-target}/debug/examples/fuzz

build() {
    # The whole workspace has the features of the tests, so cargo reuses their dependencies.
    RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/fuzz-rustc.sh CARGO_INCREMENTAL=0 \
        cargo build --locked --workspace --features tresor-tests/fuzz --example fuzz
}

run_one() { # seconds target
    local found=fuzz/artifacts/$2
    export FUZZ_TARGET=$2 FUZZ_CORPUS=fuzz/corpus/$2
    mkdir -p "$FUZZ_CORPUS" "$found"
    if "$program" -max_total_time="$1" -timeout=30 -rss_limit_mb=1024 -artifact_prefix="$found/" "$FUZZ_CORPUS" >"$found/log" 2>&1; then
        echo "$2: $(tail -n 1 "$found/log")"
    else
        tail -n 30 "$found/log" >&2
        echo "$2: FAILED; repeat it with: FUZZ_TARGET=$2 FUZZ_CORPUS=$FUZZ_CORPUS $program $found/INPUT" >&2
        return 1
    fi
}

run() { # seconds pattern
    local targets
    # To libFuzzer, 0 means for ever.
    [[ $1 =~ ^[1-9][0-9]*$ ]] || { echo "fuzz: the time must be a number of seconds above 0, not '$1'" >&2; exit 2; }
    targets=$(basename -s .rs fuzz/fuzz_targets/*.rs | grep -E -- "$2") || { echo "fuzz: no target matches '$2'" >&2; exit 2; }
    xargs -n 1 -P "${JOBS:-$(nproc)}" scripts/fuzz.sh one "$1" <<<"$targets"
}

case ${1:-} in
    build) build ;;
    run) run "${2:-}" "${3:-}" ;;
    one) run_one "$2" "$3" ;;
    *) sed -n '2,5s/^# \{0,1\}//p' scripts/fuzz.sh >&2; exit 2 ;;
esac
