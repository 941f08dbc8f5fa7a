#!/usr/bin/env bash
# Installs the pinned Python packages of scripts/requirements/NAME.txt in their own environment, outside the tree and shared by clones.
#
#   scripts/python-tools.sh NAME            installs them in ${XDG_CACHE_HOME:-$HOME/.cache}/tresor/tools/NAME, unless they are there
#   scripts/python-tools.sh NAME --missing  prints their names, unless they are there
set -euo pipefail
cd "$(dirname "$0")/.."

requirements=scripts/requirements/$1.txt
tools=${XDG_CACHE_HOME:-$HOME/.cache}/tresor/tools/$1
if cmp -s "$requirements" "$tools/requirements.txt" && [ -x "$tools/bin/python" ]; then
    exit 0
elif [ "${2:-}" = --missing ]; then
    sed -n 's/==.*//p' "$requirements" | xargs
    exit 0
fi

rm -rf "$tools"
python3 -m venv "$tools"
# Prebuilt ones only: nothing is compiled for a linter, and no source that downloads a binary of its own is run.
"$tools/bin/python" -m pip install --quiet --no-compile --disable-pip-version-check --only-binary :all: -r "$requirements"
# This copy is written last, so that an interrupted installation is done again.
cp "$requirements" "$tools/requirements.txt"
