#!/usr/bin/env bash
# Runs a tier of tests, and stops at the first step that fails. The Makefile calls this; docs/internals/testing.md describes the tiers.
#
#   scripts/test.sh                   the gate
#   scripts/test.sh long [PATTERN]    the long tier, or its tests and checks whose names match a regular expression
set -euo pipefail
cd "$(dirname "$0")/.."
tier=${1:-gate} only=${2:-}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
if [ "${CI:-}" = true ] || [ "$tier" = long ]; then
    # No test may skip itself.
    export TRESOR_REQUIRE_SERVERS=1 TRESOR_REQUIRE_NAMESPACES=1 TRESOR_REQUIRE_DEVICES=1 TRESOR_REQUIRE_MACHINES=1 TRESOR_REQUIRE_BROWSER=1 \
        TRESOR_REQUIRE_CLIENTS=1
fi
# Many tests wait: for a process, for a disk, for each other.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) + 3))}
work=$(mktemp -d)
trap 'wait; rm -rf "$work"' EXIT

timings=()
step() { # title command...
    local title=$1 start=$SECONDS
    shift
    printf '\n==> %s: %s\n' "$title" "$*"
    "$@" || { printf '\nFAILED: %s (%s)\n' "$title" "$*"; exit 1; }
    timings+=("$title $((SECONDS - start))s")
}

# The tools of the tests are installed while the compiler works.
install() { # group...
    scripts/install-deps.sh "$@" >"$work/tools" 2>&1 &
    installing=$!
}
installed() {
    local code=0
    wait "$installing" || code=$?
    cat "$work/tools"
    return "$code"
}

# The compiler of our crates is clippy (RUSTC_WORKSPACE_WRAPPER), so one build gives programs and lints. Cargo repeats the warnings of fresh crates.
linted() { # command...
    "$@" 2>&1 | tee "$work/build" || return 1
    ! grep -q '^warning' "$work/build" || { echo 'a warning fails the build'; return 1; }
}

tests() { # profile argument...
    local report=target/nextest/$1/junit.xml code=0
    rm -f "$report"
    cargo nextest run --workspace --locked --profile "$@" || code=$?
    if [ -e "$report" ]; then
        printf '\nThe 30 slowest tests:\n'
        sed -n 's/^ *<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([0-9]*\.[0-9]\).*/\3 \2 \1/p' "$report" | LC_ALL=C sort -rn |
            awk 'NR <= 30 { printf "%7s s  %s %s\n", $1, $2, $3 }'
    fi
    return "$code"
}

# Every command names the whole workspace and the default features, so that nothing is compiled twice.
gate() {
    # These targets leave out the programs of the benchmarks.
    local targets=(--lib --test '*')
    unset TEST_TIER TEST_SEED PROPTEST_RNG_SEED
    install test
    step format cargo fmt --all -- --check
    step 'build and lints' linted cargo test --no-run --workspace --locked --color never "${targets[@]}"
    step tools installed
    step scripts scripts/lint-scripts.sh
    step tests tests default "${targets[@]}"
}

long() {
    [ "$(id -u)" = 0 ] || { echo 'the long tier needs root: it mounts file systems and starts guests' >&2; exit 1; }
    local commit='' checks=0
    [ -n "$(git status --porcelain)" ] || commit=$(git rev-parse HEAD)
    export TEST_TIER=long TEST_SEED=${TEST_SEED:-$(date +%s)}
    export PROPTEST_RNG_SEED=$TEST_SEED
    echo "replay with TEST_SEED=$TEST_SEED"
    check() { # title command...
        [[ $1 =~ $only ]] || return 0
        checks=$((checks + 1))
        step "$@"
    }

    install test long machines
    step 'build and lints' linted cargo build --workspace --bins --tests --locked --color never
    step tools installed
    check scripts scripts/lint-scripts.sh
    check benches linted cargo build --workspace --tests --bench '*' --locked --color never
    check docs env RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --locked --quiet
    check libraries scripts/library_api.py check
    check licences cargo deny --offline --log-level error check bans licenses sources
    check dashboards scripts/check-dashboards.sh
    check deployment scripts/check-deploy.sh "${CARGO_TARGET_DIR:-target}/debug/tresor"
    local pattern=${only//\//\\/}
    local filter="test(/${pattern:-.}/)"
    cargo nextest list --workspace --locked --profile long --cargo-quiet --message-format oneline -E "$filter" >"$work/chosen"
    if [ -s "$work/chosen" ]; then
        step releases scripts/previous.sh
        # One test measures the program as people run it. With these packages, the benchmarks share its build.
        if grep -q 'console::large::' "$work/chosen"; then
            step 'release build' env RUSTC_WORKSPACE_WRAPPER= cargo build --release --locked -p tresor -p tresor-benches --bin tresor
        fi
        step tests tests long -E "$filter"
    elif [ "$checks" = 0 ]; then
        echo "no test and no check matches $only" >&2
        exit 1
    fi

    [ -z "$only" ] || return 0
    if [ -n "$commit" ] && [ "$commit" = "$(git rev-parse HEAD)" ] && [ -z "$(git status --porcelain)" ]; then
        echo "$commit" >"$cache/long-run"
    else
        echo "the tree was not one commit during this run, so $cache/long-run stays as it is"
    fi
}

case $tier in
    gate | long) "$tier" ;;
    *) sed -n '2,5p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2 ;;
esac
printf '\nall passed in %ds:' "$SECONDS"
printf ' %s,' "${timings[@]}" | sed 's/,$//'
echo
