#!/usr/bin/env bash
# Makes all files of a release from one binary, with their checksums. `make dist` builds and calls it. The image needs root.
#
#   scripts/dist.sh BINARY FOLDER
set -euo pipefail

[ $# = 2 ] || { sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
deploy=$(dirname "$0")/../deploy
as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

"$deploy/check-libraries.sh" "$1"
mkdir -p "$2"
rm -f "$2/SHA256SUMS"
deb=$("$deploy/debian/build.sh" "$1" "$2")
rpm=$("$deploy/rpm/build.sh" "$1" "$2")
tarball=$("$deploy/tarball/build.sh" "$1" "$2")
image=$(as_root "$deploy/docker/build.sh" "$1" "$2")
files=("$deb" "$rpm" "$tarball" "$image")
(cd "$2" && sha256sum "${files[@]##*/}") >"$2/SHA256SUMS"
printf '%s\n' "${files[@]}" "$2/SHA256SUMS"
