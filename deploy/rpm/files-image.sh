#!/usr/bin/env bash
# Makes the rpm tresor-files-image, and prints its path. scripts/files-image.sh makes IMAGE.
#
#   deploy/rpm/files-image.sh IMAGE FOLDER
set -euo pipefail

[ $# = 2 ] || { sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
out=$1 deploy=$(cd "$(dirname "$0")/.." && pwd) folder=$(realpath "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
package=$work/root
version=$("$deploy/stage-files-image.sh" "$out" "$package")

# The scripts are those of the Debian package.
cat >"$work/files-image.spec" <<SPEC
%global _build_id_links none
%global _binary_payload w9.zstdio
%global __os_install_post %{nil}
Name: tresor-files-image
Version: $version
Release: 1
Summary: Reads single files of Tresor's recovery points
License: Apache-2.0 AND GPL-2.0-only AND GPL-3.0-or-later AND LGPL-2.1-or-later
AutoReqProv: no
Requires: shadow-utils, (qemu-kvm-core or qemu-system-x86-core or qemu-x86)
Enhances: tresor

%description
A small Linux that Tresor starts in QEMU, without a network, to read the file systems of a backup.
It has parts of Debian's packages. Its files PACKAGES and copyright name them and all their licences.

%install
cp -a $package/. %{buildroot}

%post
set -- configure
$(cat "$deploy/debian/files-image.postinst")

%postun
$(cat "$deploy/debian/files-image.postrm")

%files
/usr/lib/tresor/files-image
/usr/lib/systemd/system/tresor-node.service.d
/usr/lib/systemd/system/tresor-worker.service.d
/usr/share/doc/tresor-files-image
SPEC
rpmbuild -bb --define "_topdir $work/rpm" --define "_dbpath $work/database" --define "_buildhost localhost" "$work/files-image.spec" >"$work/log" 2>&1 ||
    { cat "$work/log" >&2; exit 1; }
mv "$work"/rpm/RPMS/*/*.rpm "$folder"
echo "$folder/tresor-files-image-$version-1.x86_64.rpm"
