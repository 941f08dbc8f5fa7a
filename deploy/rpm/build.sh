#!/usr/bin/env bash
# Makes the rpm of a binary, and prints its path. Needs rpmbuild, but no network and no root.
#
#   deploy/rpm/build.sh BINARY FOLDER
set -euo pipefail

[ $# = 2 ] || { sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
deploy=$(cd "$(dirname "$0")/.." && pwd) folder=$(realpath "$2")
version=$("$1" --version | cut -d ' ' -f 2)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
"$deploy/stage.sh" "$1" "$stage/root"
mv "$stage/root"/usr/share/zsh/{vendor-completions,site-functions}

# The scripts are those of the Debian package. rpm passes the number of versions that stay installed, and dpkg a word.
cat >"$stage/tresor.spec" <<SPEC
%global _build_id_links none
%global _binary_payload w9.zstdio
%global __os_install_post %{nil}
%global __requires_exclude_from ^/(etc|usr/lib|usr/share)/
%global __provides_exclude_from .
Name: tresor
Version: $version
Release: 1
Summary: Backup of virtual machines for large clusters
License: Apache-2.0
Requires: shadow-utils, systemd >= 247
Recommends: ca-certificates, dnsmasq, iproute, qemu-img

%description
Tresor stores disks deduplicated and encrypted in a directory, S3, Azure or Google storage.
The package starts no service.

%install
cp -a $stage/root/. %{buildroot}

%post
if [ "\$1" = 1 ]; then set -- configure; else set -- configure upgrade; fi
$(cat "$deploy/debian/postinst")

%preun
[ "\$1" != 0 ] || set -- remove
$(cat "$deploy/debian/prerm")

%postun
[ "\$1" != 0 ] || set -- purge
$(cat "$deploy/debian/postrm")

%files
%config(noreplace) %verify(not group mode) /etc/tresor
/usr/lib/tresor
/usr/share/doc/tresor
$(cd "$stage/root" && find usr -type d -name tresor -prune -o -type f -printf '/%p\n' | sort)
SPEC
rpmbuild -bb --define "_topdir $stage/rpm" --define "_dbpath $stage/database" --define "_buildhost localhost" "$stage/tresor.spec" >"$stage/log" 2>&1 ||
    { cat "$stage/log" >&2; exit 1; }
mv "$stage"/rpm/RPMS/*/*.rpm "$folder"
echo "$folder/tresor-$version-1.$(uname -m).rpm"
