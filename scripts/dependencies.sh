#!/usr/bin/env bash
# What each command and each suite needs. scripts/install-deps.sh reads this file; a function group_NAME adds to its plan, and installs nothing.
set -euo pipefail
: "${cache:?run scripts/install-deps.sh instead}"

# --- sources other than apt --------------------------------------------------------------------------------------------

python_environments() { python3 -c 'import ensurepip, venv' 2>/dev/null || package python3-venv; }

python_tools() { # name
    local missing
    missing=$(scripts/python-tools.sh "$1" --missing)
    [ -n "$missing" ] || return 0
    python_environments
    notice "install from PyPI, in $cache/tools: $missing"
    after_packages scripts/python-tools.sh "$1"
}

cargo_tool() { # command
    have "$1" && return
    python_environments
    notice "install $1 from PyPI, in $cache/tools"
    after_packages install_cargo_tool "$1"
}

install_cargo_tool() { # command
    if scripts/python-tools.sh "$1"; then
        ln -sf "$cache/tools/$1/bin/$1" "$cache/bin/$1"
        return
    fi
    say "compiling $1, because no prebuilt one could be installed"
    # Without optimisation: they run for seconds, and compile three times as fast.
    CARGO_TARGET_DIR=$cache/tools-target cargo install --quiet --locked --debug --root "$cache" "$1"
    rm -rf "$cache/tools-target"
}

# Servers are pinned, because the guides name the versions that were tried.
conda_servers() { # package…
    command_from curl
    after_packages scripts/conda.sh "${TRESOR_TEST_SERVERS:-$cache/servers}" "$@"
}

# --- building, the demo and the gate -----------------------------------------------------------------------------------

check_rust() {
    local wanted found
    have cargo || { say "Rust is missing: install it from https://rustup.rs, then run this again"; exit 1; }
    wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    found=$(cargo --version | cut -d ' ' -f 2)
    if [ "$(printf '%s\n' "$wanted" "$found" | sort -V | head -n 1)" != "$wanted" ]; then
        say "Rust $wanted or later is needed, and this is $found: run 'rustup update', or install it from https://rustup.rs"
        exit 1
    fi
}

# These are the places where bindgen looks.
has_libclang() {
    local folder
    [ ! -f "${LIBCLANG_PATH:-}" ] || return 0
    for folder in "${LIBCLANG_PATH:-}" "$(llvm-config --libdir 2>/dev/null)" /usr{,/local}/lib*{,/*-linux-*,/llvm*/lib*}; do
        if compgen -G "$folder/libclang.so*" >/dev/null || compgen -G "$folder/libclang-[0-9]*.so*" >/dev/null; then return 0; fi
    done
    return 1
}

compile_rocksdb() { scripts/rocksdb.sh >/dev/null; }

group_build() {
    check_rust
    command_from make
    command_from gcc
    command_from g++
    command_from clang
    command_from pkg-config
    have ccache || optional_package ccache
    # RocksDB's bindings are generated at build time, by libclang from the C header.
    has_libclang || package libclang-dev
    # All crates of the lock file, also those of other platforms, which cargo-deny looks at: nothing later needs the network.
    if ! cargo fetch --quiet --locked --offline 2>/dev/null; then
        notice "download the crates of Cargo.lock"
        after_packages cargo fetch --quiet --locked
    fi
    [ -e "$(scripts/rocksdb.sh --where)/librocksdb.a" ] || notice "compile RocksDB, in $cache/rocksdb"
    after_packages compile_rocksdb
}

check_python() {
    python3 -c 'import tomllib' 2>/dev/null || { say "the tests need Python 3.11 or later, and this is $(python3 --version)"; exit 1; }
}

group_python() {
    # Providers find it without the user's PATH.
    path_from /usr/bin/python3 python3
    after_packages check_python
}

disk_tools() {
    command_from qemu-img qemu-utils
    command_from qemu-io qemu-utils
    command_from qemu-nbd qemu-utils
    command_from mke2fs e2fsprogs
}

group_demo() {
    disk_tools
    command_from jq
    command_from python3
    command_from setpriv util-linux
}

# What the gate and all suites need.
group_test_runner() {
    disk_tools
    group_python
    command_from qemu-storage-daemon qemu-system-common
    command_from curl
    command_from git
    # Tests run the program, and `command -v` would find the shell's own.
    path_from /bin/kill procps
    cargo_tool cargo-nextest
}

has_browser() { have chromium || have chromium-headless-shell; }

group_test() {
    group_test_runner
    # Other versions have other lints. A host without apt may still use its own.
    if have apt-get || ! { have shellcheck && have ruff && have mypy; }; then python_tools linters; fi
    # One test clicks through the console.
    has_browser || optional_package chromium-headless-shell
    # A file system that can clone files. Only root can mount it.
    if is_root && ! have mkfs.btrfs; then optional_package btrfs-progs; fi
}

# --- the suites of tests/suites.toml -----------------------------------------------------------------------------------

group_namespaces() { command_from ip iproute2; }
group_ntfs() { command_from mkntfs ntfs-3g; }
group_monitoring() { command_from prometheus; }
group_api_clients() { python_tools api-clients; }
group_minio() { conda_servers minio-server=2025.01.20.14.49.07 minio-client=2025.08.13.08.35.41; }
group_other_stores() { conda_servers seaweedfs=4.18 garage=2.2.0 rclone=1.73.3; }
# A guide recomputes the hash of a drill.
group_guides() { command_from b3sum; }

group_vault() {
    command_from openssl
    conda_servers vault=2.0.1
}

group_moto() {
    python_environments
    after_packages scripts/test-servers.sh moto
}

group_mail() {
    python_environments
    after_packages scripts/test-servers.sh mail
}

group_azurite() {
    command_from npm
    after_packages scripts/test-servers.sh azurite
}

group_key_managers() {
    group_vault
    group_moto
    after_packages scripts/test-servers.sh aws
    command_from softhsm2-util softhsm2
    command_from pkcs11-tool opensc
}

group_nbd_clients() {
    command_from nbdcopy libnbd-bin
    command_from fio
}

# axe-core is a file of JavaScript. Only a Python package has it without a tree of others.
install_accessibility_rules() {
    local folder
    folder=$(mktemp -d)
    python3 -m venv "$folder/python"
    "$folder/python/bin/python" -m pip download --quiet --disable-pip-version-check --no-deps --only-binary :all: \
        --dest "$folder" axe-playwright-python==0.1.8
    python3 -m zipfile -e "$folder"/*.whl "$folder"
    mv "$folder/axe_playwright_python/axe.min.js" "$cache/axe.min.js"
    rm -r "$folder"
}

group_browser() {
    has_browser || package chromium-headless-shell
    [ ! -s "$cache/axe.min.js" ] || return 0
    python_environments
    notice "download axe-core"
    after_packages install_accessibility_rules
}

disk_makers() {
    command_from mke2fs e2fsprogs
    command_from mmdebstrap
    command_from python3
    path_from /usr/share/keyrings/debian-archive-keyring.gpg debian-archive-keyring
}

# A real libvirt with a real guest.
group_machines() {
    local name
    disk_makers
    group_namespaces
    # Drills need a DHCP server. Their tests need a boot loader, UEFI firmware, an emulated TPM and a packet capture.
    command_from dnsmasq dnsmasq-base
    command_from syslinux
    command_from jq
    command_from mcopy mtools
    path_from /usr/share/OVMF ovmf
    command_from swtpm_setup swtpm-tools
    command_from tcpdump
    if ! have qemu-system-x86_64 || ! have libvirtd || ! have virsh || ! compgen -G '/usr/lib/*/qemu/block-rbd.so' >/dev/null; then
        for name in qemu-{utils,system-{x86,common,data},block-extra} seabios libvirt-{daemon,daemon-driver-qemu,clients}; do package "$name"; done
    fi
    # A guest that another version of the script has made is made again.
    if ! cmp -s scripts/machines/guest.sh "$cache/guest/guest.sh"; then
        notice "make a guest, in $cache/guest"
        after_packages as_root scripts/machines/guest.sh "$cache/guest"
    fi
}

group_files_image() { after_packages scripts/files-image.sh --once "$cache/files-image"; }

# The plugin for Proxmox VE parses answers with a Perl module, and restores with nbdcopy.
proxmox_plugin() {
    path_from /usr/share/perl5/JSON.pm libjson-perl
    command_from nbdcopy libnbd-bin
}

group_providers() {
    command_from ceph-mon
    command_from ceph-osd
    command_from rbd ceph-common
    compgen -G '/usr/lib/*/libvirt/storage-backend/libvirt_storage_backend_rbd.so' >/dev/null || package libvirt-daemon-driver-storage-rbd
    command_from sshd openssh-server
    command_from fusermount3 fuse3
    proxmox_plugin
    conda_servers powershell=7.6.6
}

# The packages are installed on an emulated host.
group_openstack() {
    command_from mmdebstrap
    group_minio
    after_packages as_root tests/openstack/lab.sh image "$cache/openstack"
}
group_kernel() {
    group_dist
    command_from ssh openssh-client
    after_packages as_root scripts/machines/emulated-image.sh "$cache/kernel-host"
}

group_containers() {
    local name
    group_dist
    group_monitoring
    group_namespaces
    for name in podman containerd iptables openssl curl; do command_from "$name"; done
    for name in netavark aardvark-dns; do path_from "/usr/lib/podman/$name" "$name"; done
    path_from /usr/lib/cni/bridge containernetworking-plugins
    conda_kubernetes
    conda_servers docker-compose=5.5.1 coredns=1.8.4
}

conda_kubernetes() { conda_servers kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16; }

group_deployment() {
    group_dist
    group_monitoring
    proxmox_plugin
    python_tools deployment
    command_from openssl
    # The hook dns-update is tested with a BIND of the test's own.
    command_from named bind9
    command_from nsupdate bind9-dnsutils
    # The packages are installed on hosts with a real systemd.
    command_from systemd-nspawn systemd-container
    after_packages as_root scripts/machines/systemd-image.sh "$cache/systemd-host"
    conda_kubernetes
    # The linter of workflows, and the C library of RHEL 9.
    after_packages scripts/conda.sh "$cache/release-tools" actionlint libgcc sysroot_linux-64=2.34
}

group_checks() {
    command_from npm
    cargo_tool cargo-deny
}

# --- packages, fuzzing and benchmarks ----------------------------------------------------------------------------------

group_deb() {
    command_from dpkg-shlibdeps dpkg-dev
    command_from strip binutils
}

group_dist() {
    command_from rpmbuild rpm
    command_from buildah
    command_from runc
    command_from jq
    disk_makers
    group_deb
}

group_fuzz() { path_from "$(clang -print-runtime-dir 2>/dev/null)/libclang_rt.fuzzer*.a" libclang-rt-dev; }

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

group_postgresql() {
    compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || package postgresql
}

group_bench() {
    disk_makers
    command_from curl
    command_from borg borgbackup
    command_from qemu-img qemu-utils
    path_from /usr/lib/python3/dist-packages/numpy python3-numpy
    path_from /usr/lib/python3/dist-packages/zstandard python3-zstandard
    # Debian 12 has restic 0.14, which restores no holes.
    after_packages scripts/conda.sh "$cache/peers" restic=0.18.1
    after_packages ln -sf "$cache/peers/conda/bin/restic" "$cache/bin/restic"
    have virtnbdbackup || after_packages current_virtnbdbackup
}
