#!/usr/bin/env bash
# Builds the optimised simulation of the real system. `make simulate`, `make soak` and the suite `stories` call this.
set -euo pipefail
cd "$(dirname "$0")/.."

# The gate lints this code, and clippy would optimise it less.
RUSTC_WORKSPACE_WRAPPER='' cargo build --locked --profile simulation -p tresor-simulation --bin tresor-simulation
