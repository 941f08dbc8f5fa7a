#!/usr/bin/env bash
# Makes the image with which Tresor reads files of a recovery point, in FOLDER: a kernel, and the tools that read its file systems.
#
#   scripts/files-image.sh FOLDER [PACKAGES]
#   scripts/files-image.sh --once FOLDER    does nothing if FOLDER has the image that this script makes
#
# With PACKAGES it also makes the package tresor-files-image there, as a deb and, with rpmbuild, as an rpm. It prints their paths.
#
# Everything comes from packages of this machine's distribution, in the versions that it offers today. They are downloaded and unpacked, not installed. No root.
# FOLDER/PACKAGES lists each package that the image has parts of: name, version, SHA-256, source package and its version. FOLDER/copyright has their licences.
# FOLDER/makers is for tests, and in no package: with it the image makes disks.
set -euo pipefail

here=$(cd "$(dirname "$0")/../files-image" && pwd)
sources=$(cat "$0" "$here"/* | sha256sum | cut -d ' ' -f 1)
if [ "${1:-}" = --once ]; then
    shift
    [ "$(cat "${1:-}/sources" 2>/dev/null)" != "$sources" ] || exit 0
fi
[ $# = 1 ] || [ $# = 2 ] || { sed -n '2,11p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
mkdir -p "$1"
out=$(cd "$1" && pwd)
work=$(realpath "$(mktemp -d)")
trap 'rm -rf "$work"' EXIT

[ "$(dpkg --print-architecture)" = amd64 ] || { echo "files-image: only machines of amd64 can make and use the image" >&2; exit 1; }
case $(. /etc/os-release && echo "$ID") in
    debian) kernel=linux-image-cloud-amd64 ;;
    ubuntu) kernel=linux-image-virtual ;;
    *) echo "files-image: the image is made of packages of Debian or Ubuntu" >&2; exit 1 ;;
esac
packages=("$kernel" busybox-static kmod tar findutils util-linux lvm2 mdadm cryptsetup-bin btrfs-progs ntfs-3g cpio)
packages+=(e2fsprogs xfsprogs dosfstools fdisk attr)

# As on a machine where nothing is installed, so that apt names everything that these packages need.
: >"$work/status"
mkdir -p "$work/archives/partial" "$work/tree"
apt-get install --download-only --yes -qq --no-install-recommends \
    -o Dir::State::status="$work/status" -o Dir::Cache::archives="$work/archives" -o Debug::NoLocking=1 \
    "${packages[@]}" >"$work/apt.log" 2>&1 ||
    { tail -n 5 "$work/apt.log" >&2; echo "files-image: could not download the packages; run apt-get update first" >&2; exit 1; }

# Which package each file is from: NAME<tab>FILE, for all files of all packages.
for package in "$work"/archives/*.deb; do
    dpkg-deb --extract "$package" "$work/tree"
    dpkg-deb --fsys-tarfile "$package" | tar -t | sed "s|^\./|$(basename "$package")\t|"
done >"$work/files"

tree=$work/tree root=$work/root
mkdir -p "$root"/{bin,dev,etc,lib,m,proc,run,sbin,sys,tmp,tools,v}
used() { echo "${1#"$tree"/}" >>"$work/used"; } # a file of the tree that the image has
first() { compgen -G "$1" | head -n 1; }

# Not the one in lib64, which may be a link to that of this machine.
loader=$(first "$tree/lib/x86_64-linux-gnu/ld-linux-*.so.2") || loader=$(first "$tree/usr/lib/x86_64-linux-gnu/ld-linux-*.so.2")
libraries=$tree/lib/x86_64-linux-gnu:$tree/usr/lib/x86_64-linux-gnu
# Runs a program of the packages: this machine may lack it, or have another version.
run() { "$loader" --library-path "$libraries" --argv0 "$1" "$2" "${@:3}"; }

program() { # name
    local folder found
    for folder in bin sbin usr/bin usr/sbin; do
        [ ! -f "$tree/$folder/$1" ] || { found=$tree/$folder/$1; break; }
    done
    [ -n "${found:-}" ] || { echo "files-image: no package has $1" >&2; exit 1; }
    echo "$found"
}

take() { # root name…: programs with their libraries
    local name file
    mkdir -p "$1/tools" "$1/lib/x86_64-linux-gnu"
    for name in "${@:2}"; do
        file=$(program "$name")
        cp -L "$file" "$1/tools/$name"
        used "$file"
        "$loader" --library-path "$libraries" --list "$file" | awk '$2 == "=>" { print $3 }' | while read -r library; do
            case $library in "$tree"/*) ;; *) echo "files-image: $name needs $library" >&2; exit 1 ;; esac
            cp -L "$library" "$1/lib/x86_64-linux-gnu/"
            used "$(realpath "$library")"
        done
    done
}
take "$root" tar find kmod blkid lvm mdadm cryptsetup btrfs ntfs-3g
# Where programs name it.
mkdir -p "$root/lib64"
cp -L "$loader" "$root/lib64/ld-linux-x86-64.so.2"
used "$(realpath "$loader")"
cp "$(program busybox)" "$root/bin/busybox"
used "$(program busybox)"
# The kernel asks for its modules under this name.
ln -s ../tools/kmod "$root/sbin/modprobe"

modules=$(first "$tree/lib/modules/*") || modules=$(first "$tree/usr/lib/modules/*")
version=$(basename "$modules")
vmlinuz=$tree/boot/vmlinuz-$version
used "$vmlinuz"
run depmod "$(program kmod)" -b "${modules%/lib/modules/*}" "$version"
# Disks and ports of the machine, what lies between a disk and its file systems, and file systems of disks. Networks and their file systems stay out.
wanted='^kernel/(fs/(?!(9p|afs|ceph|cifs|coda|dlm|gfs2|lockd|netfs|nfs|nfsd|nfs_common|ocfs2|orangefs|smb|smbfs_common|fscache|cachefiles)/)|drivers/md/|drivers/virtio/|drivers/block/virtio_blk|drivers/char/(hw_random/virtio-rng|virtio_console)|crypto/|arch/x86/crypto/|lib/)'
grep -P "$wanted" "$modules/modules.dep" | sed 's/://' | tr ' ' '\n' | sort -u | while read -r module; do
    [ -n "$module" ] || continue
    install -D -m 644 "$modules/$module" "$root/lib/modules/$version/$module"
    used "$modules/$module"
done
cp "$modules"/modules.{order,builtin,builtin.modinfo} "$root/lib/modules/$version/" 2>/dev/null || true
run depmod "$(program kmod)" -b "$root" "$version"

install -m 755 "$here/init" "$root/init"
install -m 755 "$here/answer" "$root/tools/answer"
install -m 644 "$here"/{lvm,ntfs}.conf "$root/etc/"
# The archive is not compressed: without KVM, the kernel takes seconds to unpack it at each start.
pack() { # root
    chmod -R u+rwX,go+rX,go-w "$1"
    find "$1" -exec touch --no-dereference --date=@0 {} +
    (cd "$1" && find . -print0 | LC_ALL=C sort -z |
        run cpio "$(program cpio)" --null --create --format=newc --owner=0:0 --reproducible --quiet)
}
pack "$root" >"$out/initrd.new"

# One line for each package of which the image has a part.
LC_ALL=C sort -u "$work/used" | awk -F '\t' 'NR == FNR { used[$0]; next } $2 in used { print $1 }' - "$work/files" | sort -u >"$work/from"
take "$work/makers" sfdisk mkfs.ext4 mkfs.xfs mkfs.btrfs mkfs.vfat mkntfs setfattr
install -m 755 "$here/make" "$work/makers/init"
pack "$work/makers" >"$out/makers.new"
rm -rf "$out/copyright"
mkdir -p "$out/copyright"
while read -r package; do
    file=$work/archives/$package
    name=$(dpkg-deb --field "$file" Package) version_of=$(dpkg-deb --field "$file" Version)
    # `Source: name (version)`, where either may be that of the package.
    read -r source source_version < <(dpkg-deb --field "$file" Source | tr -d '()') || true
    printf '%s %s %s %s %s\n' "$name" "$version_of" "$(sha256sum "$file" | cut -d ' ' -f 1)" \
        "${source:-$name}" "${source_version:-$version_of}"
    if [ -e "$tree/usr/share/doc/$name/copyright" ]; then
        cp -L "$tree/usr/share/doc/$name/copyright" "$out/copyright/$name"
    fi
done <"$work/from" >"$out/PACKAGES.new"
install -m 644 "$vmlinuz" "$out/vmlinuz.new"
echo "$sources" >"$out/sources.new"
for file in initrd vmlinuz makers PACKAGES sources; do mv "$out/$file.new" "$out/$file"; done
[ $# = 2 ] || { echo "$out"; exit; }

"$here/../deploy/debian/files-image.sh" "$out" "$2"
! command -v rpmbuild >/dev/null || "$here/../deploy/rpm/files-image.sh" "$out" "$2"
