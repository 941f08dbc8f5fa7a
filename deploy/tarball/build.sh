#!/usr/bin/env bash
# Makes the tarball of a binary, for hosts without dpkg and rpm, and prints its path.
#
#   deploy/tarball/build.sh BINARY FOLDER
set -euo pipefail

[ $# = 2 ] || { sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
deploy=$(cd "$(dirname "$0")/.." && pwd)
name=tresor-$("$1" --version | cut -d ' ' -f 2)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
"$deploy/stage.sh" "$1" "$stage/$name"
install -m 755 "$deploy/tarball/install.sh" "$stage/$name"
install -D -m 755 -t "$stage/$name/scripts" "$deploy"/debian/{postinst,prerm,postrm}
tarball=$(realpath "$2")/$name-linux-$(uname -m).tar.gz
tar --create --gzip --file "$tarball" --directory "$stage" --sort=name --owner=0 --group=0 --numeric-owner "$name"
echo "$tarball"
