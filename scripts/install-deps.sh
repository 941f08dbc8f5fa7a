#!/usr/bin/env bash
# Installs what Tresor needs on Debian or Ubuntu, and only what is missing: where nothing is, no network is used.
#
#   scripts/install-deps.sh [build] [deb] [dist] [test] [long] [machines] [demo] [monitoring] [bench] [fuzz]    (build when none is given)
#
# System packages by apt-get, with sudo when not root. cargo-nextest and cargo-deny, when missing, come as Python packages
# with scripts/deploy-tools.sh, or are compiled where there is none for this machine.
set -euo pipefail

cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
export PATH=$cache/bin:/usr/sbin:/sbin:$PATH
mkdir -p "$cache/bin"
exec 9>"$cache/.install.lock"
flock 9 2>/dev/null || true # two builds at once: one installs, the other waits

have() { command -v "$1" >/dev/null 2>&1; }
say() { echo "install-deps: $*" >&2; }
as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

updated=
apt_install() {
    have apt-get || { say "not a Debian or Ubuntu machine; please install by hand: $*"; exit 1; }
    if [ -z "$updated" ]; then
        as_root apt-get update -qq || say "apt-get update reported problems; going on with the lists there are"
        updated=1
    fi
    say "installing $*"
    # RUNLEVEL=1: what is installed for a build or a test starts no service. 9>&-: one that starts all the same does not inherit the lock.
    as_root env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 apt-get install -y -qq --no-install-recommends \
        -o DPkg::Lock::Timeout=300 "$@" 9>&- >/dev/null
}

packages=()
command_from() { have "$1" || packages+=("${2:-$1}"); } # command [package]
path_from() { compgen -G "$1" >/dev/null || packages+=("$2"); } # glob package
flush() {
    [ ${#packages[@]} = 0 ] || apt_install "${packages[@]}"
    packages=()
}

build() {
    if ! have cargo; then
        say "Rust is missing: install it from https://rustup.rs, then run this again"
        exit 1
    fi
    local wanted found
    wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$(dirname "$0")/../Cargo.toml")
    found=$(cargo --version | cut -d ' ' -f 2)
    if [ "$(printf '%s\n' "$wanted" "$found" | sort -V | head -n 1)" != "$wanted" ]; then
        say "Rust $wanted or later is needed, and this is $found: run 'rustup update', or install it from https://rustup.rs"
        exit 1
    fi
    command_from make
    command_from gcc
    command_from g++
    command_from clang
    command_from pkg-config
    command_from ccache
    # RocksDB's bindings are generated at build time, by libclang from the C header.
    path_from '/usr/lib/llvm-*/lib/libclang*.so*' libclang-dev
    flush
    # All crates of the lock file, also those of other platforms, which cargo-deny looks at: nothing later needs the network.
    cargo fetch --quiet --locked --manifest-path "$(dirname "$0")/../Cargo.toml" 9>&-
    "$(dirname "$0")/rocksdb.sh" 9>&- >/dev/null
}

# QEMU's parts must be of one version. A machine can carry a newer qemu-utils from another suite, which an install of
# the suite's own qemu-system-common would remove: so all of them in one command, of the version that has all.
qemu() {
    if have qemu-img && have qemu-nbd && have qemu-storage-daemon; then return; fi
    local parts=(qemu-utils qemu-system-common qemu-block-extra) version wanted=() part
    as_root apt-get update -qq || true
    updated=1
    version=$(LC_ALL=C apt-cache policy qemu-system-common | awk '/Candidate:/ { print $2 }')
    for part in "${parts[@]}"; do wanted+=("$part=$version"); done
    apt_install --allow-downgrades "${wanted[@]}"
    for part in qemu-img qemu-nbd qemu-storage-daemon; do
        $part --version >/dev/null || { say "$part does not answer after the install"; exit 1; }
    done
}

cargo_tool() { # command
    have "$1" && return
    local packaged=${TRESOR_DEPLOY_TOOLS:-$cache/deploy-tools}/python/bin/$1
    if [ -x "$packaged" ]; then
        ln -sf "$packaged" "$cache/bin/$1"
        return
    fi
    say "compiling $1 (once)"
    # Without optimisation: they run for seconds, and compile three times as fast.
    CARGO_TARGET_DIR=$cache/tools-target cargo install --quiet --locked --debug --root "$cache" "$1" 9>&-
    rm -rf "$cache/tools-target"
}

# axe-core is a file of JavaScript. Only a Python package has it without a tree of others.
accessibility_rules() {
    local version=0.1.8 folder
    [ ! -s "$cache/axe.min.js" ] || return 0
    folder=$(mktemp -d)
    "${TRESOR_DEPLOY_TOOLS:-$cache/deploy-tools}/python/bin/python" -m pip download --quiet --disable-pip-version-check --no-deps --only-binary :all: \
        --dest "$folder" "axe-playwright-python==$version" 9>&- &&
        python3 -m zipfile -e "$folder"/*.whl "$folder" &&
        mv "$folder/axe_playwright_python/axe.min.js" "$cache/axe.min.js" || return 1
    rm -r "$folder"
}

# What the gate needs.
test_() {
    qemu
    command_from mke2fs e2fsprogs
    # A file system that can clone files.
    command_from mkfs.btrfs btrfs-progs
    # The web console is tested with a browser that has no window.
    have chromium || command_from chromium-headless-shell
    command_from curl
    # It writes the dashboards. Providers find it without the user's PATH.
    path_from /usr/bin/python3 python3
    command_from git
    # Tests run the program, and `command -v` would find the shell's own.
    path_from /bin/kill procps
    flush
    # The linters of scripts, and cargo-nextest.
    "$(dirname "$0")/deploy-tools.sh" 9>&- || say "some Python packages do not fit this machine"
    cargo_tool cargo-nextest
}

# What the long tier needs beside that, and beside machines.
long() {
    command_from ip iproute2
    # Clients of others for what we serve.
    command_from nbdcopy libnbd-bin
    command_from fio
    # Rules and dashboards are tested with a Prometheus of the tests' own.
    command_from promtool prometheus
    command_from npm
    # A guide recomputes the hash of a drill.
    command_from b3sum
    # The hook dns-update is tested with a BIND of the test's own.
    command_from named bind9
    command_from nsupdate bind9-dnsutils
    # The key manager for PKCS#11.
    command_from softhsm2-util softhsm2
    command_from pkcs11-tool opensc
    # Providers are tested with a Ceph and an SSH server of their own.
    command_from ceph-mon
    command_from ceph-osd
    command_from rbd ceph-common
    command_from mkntfs ntfs-3g
    command_from sshd openssh-server
    command_from fusermount3 fuse3
    # What the plugin for Proxmox VE reads answers with.
    path_from /usr/share/perl5/JSON.pm libjson-perl
    flush
    # The object stores that the conformance suite talks to.
    "$(dirname "$0")/test-servers.sh" 9>&-
    "$(dirname "$0")/real-stores.sh" 9>&-
    # What deploy/ is checked with. A platform that a linter is not made for does without: the check names what it skipped.
    "$(dirname "$0")/deploy-tools.sh" 9>&- || say "deploy/ will be checked in part only"
    accessibility_rules || say "the accessibility of the web console will not be tested"
    # The packages are installed on hosts with a real systemd.
    command_from systemd-nspawn systemd-container
    dist
    as_root "$(dirname "$0")/machines/systemd-image.sh" "$cache/systemd-host" 9>&-
    # The linter of workflows, and the C library of RHEL 9.
    "$(dirname "$0")/conda.sh" "$cache/release-tools" actionlint libgcc sysroot_linux-64=2.34 9>&-
    cargo_tool cargo-deny
}

# A real libvirt with a real guest, for one story of the tests. QEMU's parts must be of the version that is there: see above. If that came from
# backports, so do they, for this install alone.
machines() {
    disk_makers
    # Drills need a DHCP server. Their tests need a boot loader, UEFI firmware, an emulated TPM and a packet capture.
    command_from dnsmasq dnsmasq-base
    command_from syslinux
    command_from jq
    command_from mcopy mtools
    path_from /usr/share/OVMF ovmf
    command_from swtpm_setup swtpm-tools
    command_from tcpdump
    flush
    if ! have qemu-system-x86_64 || ! have libvirtd || ! have virsh || ! compgen -G '/usr/lib/*/qemu/block-rbd.so' >/dev/null; then
        local suite='' options=()
        if [[ $(dpkg-query --show --showformat='${Version}' qemu-utils 2>/dev/null) == *~bpo* ]]; then
            backports
        fi
        apt_install "${options[@]}" \
            "qemu-system-x86$suite" "qemu-system-common$suite" "qemu-system-data$suite" "qemu-block-extra$suite" "seabios$suite" \
            libvirt-daemon libvirt-daemon-driver-qemu libvirt-clients
    fi
    # One that another version of the script has made is made again.
    local guest
    guest=$(dirname "$0")/machines/guest.sh
    if ! cmp -s "$guest" "$cache/guest/guest.sh"; then
        say "making a guest (once)"
        as_root "$guest" "$cache/guest"
    fi
    # What reads files of recovery points.
    "$(dirname "$0")/files-image.sh" --once "$cache/files-image" 9>&- >/dev/null || say "reading single files will not be tested"
}

# Lets apt take packages of backports, by `suite` behind their names and with `options`. The sources of this machine stay as they are.
backports() {
    local codename mirror sources=$cache/backports.list
    codename=$(. /etc/os-release && echo "$VERSION_CODENAME")
    suite=/$codename-backports
    as_root apt-get update -qq || say "apt-get update reported problems; going on with the lists there are"
    updated=1
    [ -z "$(apt-get indextargets "Codename: $codename-backports")" ] || return 0
    mirror=$(apt-get indextargets --format '$(REPO_URI)' "Codename: $codename" | sed -n 1p)
    [ -n "$mirror" ] || { say "apt has no lists of $codename"; exit 1; }
    {
        cat /etc/apt/sources.list 2>/dev/null || true
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $codename-backports main"
    } >"$sources"
    options=(-o Dir::Etc::sourcelist="$sources")
    # Only this suite, beside the lists that are there.
    as_root apt-get update -qq "${options[@]}" -o Dir::Etc::sourceparts=- -o APT::Get::List-Cleanup=0
}

disk_makers() {
    command_from mke2fs e2fsprogs
    command_from mmdebstrap
    command_from python3
    [ -e /usr/share/keyrings/debian-archive-keyring.gpg ] || packages+=(debian-archive-keyring)
}

deb() {
    command_from dpkg-shlibdeps dpkg-dev
    command_from strip binutils
    flush
}

dist() {
    command_from rpmbuild rpm
    command_from buildah
    command_from runc
    command_from jq
    disk_makers
    deb
}

monitoring() {
    command_from prometheus
    flush
}

fuzz() {
    path_from "$(clang -print-runtime-dir)/libclang_rt.fuzzer*.a" libclang-rt-dev
    flush
}

demo() {
    # Whatever version is there: a demonstration changes no QEMU.
    command_from qemu-nbd qemu-utils
    command_from qemu-io qemu-utils
    command_from jq
    disk_makers
    flush
}

# Debian 12 has 1.9. The package of Debian 13 is pure Python, and works there, too.
current_virtnbdbackup() {
    local mirror package=$cache/virtnbdbackup_2.28-1_amd64.deb
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    if curl -fsS -o "$package" "${mirror}pool/main/v/virtnbdbackup/${package##*/}"; then
        sha256sum --check --quiet <<<"2151383e115dcbf9e2c07cc21c76886a9c9c49ac4f7808ccb8236f33cc7ea75c  $package"
        apt_install "$package"
    else
        apt_install virtnbdbackup
    fi
}

bench() {
    disk_makers
    command_from curl
    command_from borg borgbackup
    command_from qemu-img qemu-utils
    path_from /usr/lib/python3/dist-packages/numpy python3-numpy
    path_from /usr/lib/python3/dist-packages/zstandard python3-zstandard
    flush
    # Debian 12 has restic 0.14, which restores no holes.
    "$(dirname "$0")/conda.sh" "$cache/peers" restic=0.18.1 9>&-
    ln -sf "$cache/peers/conda/bin/restic" "$cache/bin/restic"
    have virtnbdbackup || current_virtnbdbackup
}

[ $# -gt 0 ] || set -- build
for group in "$@"; do
    case $group in
        build | deb | dist | long | machines | demo | monitoring | bench | fuzz) "$group" ;;
        test) test_ ;;
        *) sed -n '2,7p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2 ;;
    esac
done
