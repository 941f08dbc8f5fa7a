#!/usr/bin/env bash
# Installs packages of conda-forge in FOLDER/conda, unless they are there: scripts/conda.sh FOLDER PACKAGE…
set -euo pipefail

MICROMAMBA=2.9.0-0

folder=$1
shift
mkdir -p "$folder"
exec 9>"$folder/.lock"
if command -v flock >/dev/null; then flock 9; fi
[ "$(cat "$folder/conda.version" 2>/dev/null)" != "$*" ] || exit 0

if ! micromamba=$(command -v micromamba); then
    micromamba=$folder/micromamba
    platform=linux-$(uname -m | sed 's/x86_64/64/')
    curl -fsSL -o "$micromamba" "https://github.com/mamba-org/micromamba-releases/releases/download/$MICROMAMBA/micromamba-$platform"
    chmod +x "$micromamba"
fi

echo "conda: installing $*"
# The stamp is written last, so that an interrupted installation is done again.
rm -rf "$folder/conda" "$folder/conda.version"
"$micromamba" create --quiet --yes --prefix "$folder/conda" --override-channels --channel conda-forge "$@"
echo "$*" >"$folder/conda.version"
