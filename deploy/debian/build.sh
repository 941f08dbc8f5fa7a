#!/usr/bin/env bash
# Makes the Debian package of a binary that is there already; no network, no root.
#
#   deploy/debian/build.sh BINARY FOLDER
#
# Manual pages and completions are written by the binary itself. Prints the package's path. Needs dpkg-dev.
# TRESOR_DEB_REVISION=2 for another package of the same version; TRESOR_DEB_COMPRESSION=none for one that is only tried out.
set -euo pipefail

[ $# = 2 ] || { sed -n '2,7p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
binary=$(realpath "$1") folder=$(realpath "$2")
here=$(cd "$(dirname "$0")" && pwd)
deploy=$(dirname "$here")
cd "$deploy/.."

version=$("$binary" --version | cut -d ' ' -f 2)
package_version=$version-${TRESOR_DEB_REVISION:-1}
architecture=$(dpkg --print-architecture)
# The same input makes the same package, byte for byte: all times are those of the last commit.
if [ -z "${SOURCE_DATE_EPOCH:-}" ]; then
    SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || date +%s)
fi
export SOURCE_DATE_EPOCH

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
root=$stage/root
doc=$root/usr/share/doc/tresor
deploy/stage.sh "$binary" "$root"
install -m 644 "$here/copyright" "$here/README.Debian" "$doc"
gzip -9n >"$doc"/changelog.gz <CHANGELOG.md
gzip -9n >"$doc"/changelog.Debian.gz <<EOF
tresor ($package_version) unstable; urgency=medium

  * Version $version; what is new is in changelog.gz.

 -- Tresor maintainers <maintainers@localhost>  $(LC_ALL=C date -u -R -d "@$SOURCE_DATE_EPOCH")
EOF

mkdir -p "$root/DEBIAN" "$stage/debian"
for script in postinst prerm postrm; do install -m 755 "$here/$script" "$root/DEBIAN/$script"; done
(cd "$root" && find etc -type f -printf '/%p\n' | sort) >"$root/DEBIAN/conffiles"
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"

# Which versions of the C and C++ libraries the binary needs is read from it.
printf 'Source: tresor\nPackage: tresor\nArchitecture: any\n' >"$stage/debian/control"
depends=$(cd "$stage" && dpkg-shlibdeps -O --warnings=0 root/usr/bin/tresor 2>/dev/null | sed -n 's/^shlibs:Depends=//p')
[ -n "$depends" ] || { echo "build: dpkg-shlibdeps tells no libraries of $binary" >&2; exit 1; }
size=$(du -sk --apparent-size --exclude=DEBIAN "$root" | cut -f 1)
cat >"$root/DEBIAN/control" <<EOF
Package: tresor
Version: $package_version
Architecture: $architecture
Maintainer: Tresor maintainers <maintainers@localhost>
Installed-Size: $size
Depends: $depends, passwd, systemd | systemd-standalone-sysusers | systemd-sysusers, systemd | systemd-standalone-tmpfiles | systemd-tmpfiles
Recommends: ca-certificates, dnsmasq-base, iproute2, qemu-utils
Suggests: bind9-dnsutils, python3
Section: admin
Priority: optional
Description: backup of virtual machines for large clusters
 Tresor stores disks in a vault: deduplicated, encrypted objects in a folder,
 S3, Azure or Google storage. Every backup stores only what changed, and every
 recovery point is complete. It restores to another disk, place or format.
 .
 One program is command, coordinator and worker. The package has services for
 the last two, and starts none of them.
EOF
chmod -R u+rwX,go+rX,go-w "$root"
chmod 640 "$root"/etc/tresor/*.*
find "$root" -newermt "@$SOURCE_DATE_EPOCH" -print0 | xargs -0r touch --no-dereference --date="@$SOURCE_DATE_EPOCH"

package=$folder/tresor_${package_version}_$architecture.deb
dpkg-deb --root-owner-group "-Z${TRESOR_DEB_COMPRESSION:-xz}" --build "$root" "$package" >/dev/null
echo "$package"
