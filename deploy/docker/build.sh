#!/usr/bin/env bash
# Builds the Dockerfile with buildah, and lets runc back up and restore a disk in the image. Prints the path of the image's archive.
#
#   deploy/docker/build.sh BINARY|--compile FOLDER
#
# The base image comes from Debian's packages, so no registry is needed. BINARY replaces the stage that compiles, so that the image has
# the same program as the packages. With --compile that stage runs, with this host's Rust and its fetched crates.
# Needs root, mmdebstrap, buildah, runc and jq.
set -euo pipefail

[ $# = 2 ] || { sed -n '2,8p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
binary=$(realpath -m -- "$1") folder=$(realpath "$2")
cd "$(dirname "$0")/../.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
archive=$folder/tresor-$version-image-$(uname -m).tar
work=$(mktemp -d)
trap '[ $? = 0 ] || tail -n 30 "$work/log" >&4; rm -rf --one-file-system "$work"' EXIT
exec 3>&1 4>&2 >"$work/log" 2>&1
buildah() { TMPDIR=$work command buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs "$@"; }

unshare --mount mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='rm -f "$1/etc/resolv.conf" "$1/etc/hostname"' bookworm "$work/base.tar"
base=$(buildah from scratch)
buildah add "$base" "$work/base.tar" /
buildah commit --rm "$base" localhost/debian-base

if [ "$1" = --compile ]; then
    base=$(buildah from localhost/debian-base)
    for part in bin lib; do buildah copy "$base" "$(rustc --print sysroot)/$part" "/usr/local/$part"; done
    for part in index cache; do buildah copy "$base" "${CARGO_HOME:-$HOME/.cargo}/registry/$part" "/cargo/registry/$part"; done
    buildah config --env CARGO_HOME=/cargo --env CARGO_NET_OFFLINE=true "$base"
    buildah commit --rm "$base" localhost/rust-base
    program=(--build-arg BUILD_BASE=localhost/rust-base --build-arg "TRESOR_COMMIT=$(git rev-parse --short=8 HEAD)")
else
    deploy/install-program.sh "$binary" "$work/build/out/tresor"
    program=(--build-arg BUILD_BASE=localhost/debian-base --build-context "build=$work/build")
fi
buildah build --isolation chroot --pull-never --file deploy/docker/Dockerfile --tag "tresor:$version" \
    --ignorefile deploy/docker/Dockerfile.dockerignore --build-arg RUNTIME_BASE=localhost/debian-base "${program[@]}" .
buildah push "tresor:$version" "oci-archive:$work/image.tar:tresor:$version"

# The archive runs as the chart runs it: as the image's user, read-only, and without capabilities.
container=$(buildah from "oci-archive:$work/image.tar")
root=$(buildah mount "$container")
install -d -o 10001 -g 10001 "$work/home"
story='export TMPDIR=$PWD; qemu-img create -q -f qcow2 disk.qcow2 64M; qemu-io -c "write -P 7 1M 8M" disk.qcow2
    tresor backup disk.qcow2 --item disk; tresor restore disk --to back.raw; qemu-img compare disk.qcow2 back.raw'
runc spec --bundle "$work"
jq --argjson image "$(buildah inspect "$container" | jq .OCIv1.config)" --arg root "$root" --arg home "$work/home" --arg story "$story" '
    .root = {path: $root, readonly: true}
    | .mounts += [{destination: $image.WorkingDir, source: $home, type: "bind", options: ["bind"]}]
    | .process += {terminal: false, capabilities: {}, args: ["sh", "-ec", $story], cwd: $image.WorkingDir, env: $image.Env}
    | .process.user = ($image.User | split(":") | map(tonumber) | {uid: .[0], gid: .[1]})' "$work/config.json" >"$work/changed.json"
mv "$work/changed.json" "$work/config.json"
runc --root "$work/runc" run --bundle "$work" "tresor-image-$$" </dev/null

mv "$work/image.tar" "$archive"
echo "$archive" >&3
