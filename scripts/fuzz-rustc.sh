#!/usr/bin/env bash
# Cargo calls this in the place of rustc for our own crates. It adds the coverage counters that guide libFuzzer.
set -euo pipefail

flags=(-Copt-level=0 -Cpasses=sancov-module)
for option in level=3 inline-8bit-counters pc-table trace-compares; do
    flags+=("-Cllvm-args=-sanitizer-coverage-$option")
done

case ${CARGO_CRATE_NAME:-} in
    tresor*) exec "$@" "${flags[@]}" ;;
    fuzz)
        # The name has the architecture in some installations of clang.
        library=$(clang -print-runtime-dir)/libclang_rt.fuzzer
        [ -e "$library.a" ] || library+=-$(uname -m)
        exec "$@" "${flags[@]}" "-Clink-arg=$library.a" -Clink-arg=-lstdc++
        ;;
    *) exec "$@" ;;
esac
