#!/usr/bin/env bash
# Makes the Debian package tresor-files-image, and prints its path. scripts/files-image.sh makes IMAGE.
#
#   deploy/debian/files-image.sh IMAGE FOLDER
set -euo pipefail

[ $# = 2 ] || { sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
out=$1 deploy=$(cd "$(dirname "$0")/.." && pwd) folder=$(realpath "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
package=$work/root
version=$("$deploy/stage-files-image.sh" "$out" "$package")

install -d -m 755 "$package/DEBIAN"
cat >"$package/DEBIAN/control" <<EOF
Package: tresor-files-image
Version: $version
Architecture: amd64
Maintainer: Tresor maintainers <maintainers@localhost>
Installed-Size: $(du -sk --apparent-size --exclude=DEBIAN "$package" | cut -f 1)
Depends: qemu-system-x86, passwd
Enhances: tresor
Built-Using: $(awk '{ print $4 " (= " $5 ")" }' "$out/PACKAGES" | sort -u | paste -s -d , | sed 's/,/, /g')
Section: admin
Priority: optional
Description: reads single files of Tresor's recovery points
 A small Linux that Tresor starts in QEMU, without a network, to read the file
 systems of a backup: ext4, XFS, btrfs, NTFS, FAT and others, also on LVM, on
 arrays and on encrypted disks.
 .
 PACKAGES lists the packages of the distribution that it has parts of.
EOF
for script in postinst postrm; do install -m 755 "$deploy/debian/files-image.$script" "$package/DEBIAN/$script"; done
deb=$folder/tresor-files-image_${version}_amd64.deb
dpkg-deb --root-owner-group "-Z${TRESOR_DEB_COMPRESSION:-gzip}" --build "$package" "$deb" >/dev/null
echo "$deb"
