#!/usr/bin/env bash
# Checks the dashboards with Grafana's own libraries, which it installs once. No script of a package runs.
set -euo pipefail
cd "$(dirname "$0")/.."
folder=${XDG_CACHE_HOME:-$HOME/.cache}/tresor/grafana-libraries
packages=(@grafana/data@11.6.16 @grafana/schema@11.6.16 jsdom@25.0.1 typescript@5.9.3)
if [ "$(cat "$folder/installed" 2>/dev/null)" != "${packages[*]}" ]; then
    mkdir -p "$folder"
    npm install --prefix "$folder" --ignore-scripts --no-audit --no-fund --save-exact "${packages[@]}"
    echo "${packages[*]}" >"$folder/installed"
fi
NODE_PATH=$folder/node_modules node tests/grafana/check.cjs
