#!/usr/bin/env bash
# Installs packages of conda-forge in FOLDER/conda, unless they are there: scripts/conda.sh FOLDER PACKAGE…
set -euo pipefail

MICROMAMBA=2.9.0-0

folder=$1
shift
mkdir -p "$folder"
exec 9>"$folder/.lock"
if command -v flock >/dev/null; then flock 9; fi
# Several suites add their packages to one folder. This file has a line for each installed one.
stamp=$folder/conda/installed.txt
missing=()
for package in "$@"; do grep -qsxF "$package" "$stamp" || missing+=("$package"); done
[ ${#missing[@]} != 0 ] || exit 0

if ! micromamba=$(command -v micromamba); then
    micromamba=$folder/micromamba
    platform=linux-$(uname -m | sed 's/x86_64/64/')
    curl -fsSL -o "$micromamba" "https://github.com/mamba-org/micromamba-releases/releases/download/$MICROMAMBA/micromamba-$platform"
    chmod +x "$micromamba"
fi

echo "conda: installing ${missing[*]}"
verb=install
if [ ! -e "$stamp" ]; then
    verb=create
    rm -rf "$folder/conda"
fi
"$micromamba" $verb --quiet --yes --prefix "$folder/conda" --override-channels --channel conda-forge "${missing[@]}"
# The stamp is written last, so that an interrupted installation is done again.
for package in "${missing[@]}"; do
    [ ! -e "$stamp" ] || sed -i "/^${package%%=*}=/d" "$stamp"
    echo "$package" >>"$stamp"
done
