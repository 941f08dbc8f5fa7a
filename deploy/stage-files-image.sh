#!/usr/bin/env bash
# Puts the files of the package tresor-files-image below a directory, and prints its version. scripts/files-image.sh makes IMAGE.
#
#   deploy/stage-files-image.sh IMAGE ROOT
set -euo pipefail

[ $# = 2 ] || { sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
out=$1 package=$2
deploy=$(cd "$(dirname "$0")" && pwd)
for file in vmlinuz initrd PACKAGES; do install -D -m 644 "$out/$file" "$package/usr/lib/tresor/files-image/$file"; done
for unit in worker node; do
    install -D -m 644 "$deploy/../files-image/service.conf" "$package/usr/lib/systemd/system/tresor-$unit.service.d/files.conf"
done
mkdir -p "$package/usr/share/doc/tresor-files-image"
{
    cat "$deploy/debian/copyright"
    for file in "$out"/copyright/*; do
        printf '\n\n======== Parts of the package %s\n\n' "$(basename "$file")"
        cat "$file"
    done
} >"$package/usr/share/doc/tresor-files-image/copyright"
chmod -R u+rwX,go+rX,go-w "$package"
# The image changes with the distribution's packages, so its day is a part of the version.
echo "$(sed -n 's/^version = "\(.*\)"/\1/p' "$deploy/../Cargo.toml" | head -n 1)+$(date -u +%Y%m%d)"
