#!/usr/bin/env bash
# Rustdoc with JSON output, for scripts/library_api.py. Cargo calls it through RUSTDOC.
#
# That output is unstable, so it needs RUSTC_BOOTSTRAP. Only rustdoc gets the variable, because build scripts would rerun for it.
set -euo pipefail
RUSTC_BOOTSTRAP=1 exec rustdoc -Z unstable-options --output-format json --document-hidden-items --cap-lints allow "$@"
