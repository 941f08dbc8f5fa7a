#!/usr/bin/env bash
# Builds the `tresor` of earlier versions in the target folder. The long tier lets them make homes and clusters, and goes on with those:
#
#   released/COMMIT/tresor      each release. Every later version goes on with whatever it has made
#   released/previous/tresor    the version before this tree: the newest tag v* before it, or the newest release while there is none
#
#   scripts/previous.sh [COMMIT]            builds all of them, or only one release
#   scripts/previous.sh COMMIT FOLDER FILE  builds one release as released/FOLDER/tresor, with a file of further settings for cargo
#   scripts/previous.sh --which             prints the version before this tree, and builds nothing
#
# Each is built in a target folder of its own, since cargo takes two checkouts of one workspace for the same one. It takes
# this tree's lock file, settings and profiles, and hard links to what is compiled already: so only Tresor's own crates are
# compiled again.
set -euo pipefail
cd "$(dirname "$0")/.."

# The oldest first. tests/kit/src/released.rs names them, too.
releases=(f72e8c1 ca403e05 2459f5ed 79ba9e7f)

target=${CARGO_TARGET_DIR:-$PWD/target}
say() { echo "previous: $*" >&2; }

# Not of HEAD: a tag that stands on this very tree is this version.
previous=$(git describe --tags --match 'v*' --abbrev=0 HEAD^ 2>/dev/null || echo "${releases[-1]}")
if [ "${1:-}" = --which ]; then
    echo "$previous"
    exit 0
fi
clean() { rm -rf "$target"/released/*/{source,target}; }
trap clean EXIT

others() { find "$target/debug/$1" -mindepth 1 -maxdepth 1 ! -iname '*tresor*' -print0; }

build() { # folder version [settings]
    local place=$target/released/$1 name=$2 settings=${3:+$(realpath "$3")} commit built
    if ! commit=$(git rev-parse --quiet --verify "$name^{commit}" 2>/dev/null); then
        say "this clone lacks commit $name; fetch its history with 'git fetch --unshallow'"
        return 1
    fi
    # A program with other settings must not be taken for the plain one.
    local stamp=$commit${settings:+ $(cksum <"$settings")}
    for built in "$place" "$target"/released/*; do
        if [ -x "$built/tresor" ] && [ "$(cat "$built/commit" 2>/dev/null)" = "$stamp" ]; then
            # Both may be one version, which is compiled once.
            [ "$built" = "$place" ] || { rm -rf "$place" && cp -al "$built" "$place"; }
            return 0
        fi
    done
    say "builds $name"
    rm -rf "$place"
    mkdir -p "$place/source" "$place/target/debug/deps"
    git archive "$commit" | tar -x -C "$place/source"
    cp -r Cargo.lock .cargo "$place/source/"
    # Profiles are the last part of the workspace's Cargo.toml.
    {
        sed '/^\[profile\./,$d' "$place/source/Cargo.toml"
        # The program runs in a few tests, so none of Tresor's own crates is optimised.
        sed -n '/^\[profile\./,$p' Cargo.toml | sed '/^\[profile\.dev\.package\.tresor/,/^$/d'
    } >"$place/Cargo.toml"
    mv "$place/Cargo.toml" "$place/source/Cargo.toml"
    if [ -d "$target/debug/.fingerprint" ]; then
        mkdir -p "$place/target/debug/build" "$place/target/debug/.fingerprint"
        others deps | xargs -0 cp -al -t "$place/target/debug/deps"
        others build | xargs -0 cp -al -t "$place/target/debug/build"
        others .fingerprint | xargs -0 cp -a -t "$place/target/debug/.fingerprint"
    fi
    # With one small test, of the whole workspace: what tests want of other crates is what is compiled already.
    (cd "$place/source" && RUSTC_WORKSPACE_WRAPPER='' CARGO_TARGET_DIR=$place/target CARGO_INCREMENTAL=0 \
        cargo build --workspace --bin tresor --test tidy ${settings:+--config "$settings"})
    mv "$place/target/debug/tresor" "$place/tresor"
    clean
    echo "$stamp" >"$place/commit"
}

if [ $# -gt 0 ]; then
    build "${2:-$1}" "$1" "${3:-}"
    exit
fi
for release in "${releases[@]}"; do build "$release" "$release"; done
build previous "$previous"
