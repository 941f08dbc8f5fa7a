#!/usr/bin/env bash
# Builds the program of the demos, as demo/debug/tresor in the target folder. `tresor --version` calls it a demo build.
#
# It optimises only the data path, and shares third-party crates with the tests. Our crates get no test feature, so no test switch is active.
# Arguments go to cargo.
set -euo pipefail
cd "$(dirname "$0")/.."

# The compiled crates stay beside those of the tests. The program goes elsewhere, because the tests run debug/tresor.
export CARGO_BUILD_BUILD_DIR=${CARGO_TARGET_DIR:-$PWD/target}
export CARGO_TARGET_DIR=$CARGO_BUILD_BUILD_DIR/demo
export TRESOR_COMMIT="${TRESOR_COMMIT:+$TRESOR_COMMIT, }demo build"
RUSTC_WORKSPACE_WRAPPER='' exec cargo build --locked -p tresor --features demo --config scripts/demo-profile.toml "$@"
