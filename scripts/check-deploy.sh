#!/usr/bin/env bash
# Checks deploy/ with the tools that are there, and names what it could not check. Changes nothing on the machine.
#
#   scripts/check-deploy.sh [BINARY]      (a tresor to make the Debian package of; without it the newest in the target folder)
#
# `scripts/install-deps.sh deployment` installs the tools.
set -euo pipefail
cd "$(dirname "$0")/.."

cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
export PATH=$cache/tools/deployment/bin:$PATH:$cache/release-tools/conda/bin
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Ansible keeps what it likes in the home, and nothing of it counts here.
export ANSIBLE_HOME=$work/ansible XDG_CACHE_HOME=$work/cache

passed=() skipped=() failed=()
have() { command -v "$1" >/dev/null 2>&1; }
skip() { skipped+=("$1 ($2)"); }
# A check that ends with 77 says itself, in its last line, why it could not be made.
check() { # name command...
    local name=$1 code=0 log=$work/log start=$SECONDS
    shift
    "$@" >"$log" 2>&1 || code=$?
    case $code in
        0) passed+=("$name $((SECONDS - start))s") ;;
        77) skip "$name" "$(tail -n 1 "$log")" ;;
        *) failed+=("$name"); printf -- '-- %s\n' "$name"; sed 's/^/   /' "$log" ;;
    esac
}
with() { # tool name command...
    local tool=$1
    shift
    if have "$tool"; then check "$@"; else skip "$1" "no $tool"; fi
}

units() {
    mkdir -p "$work/units"
    for unit in deploy/systemd/*.{service,socket}; do
        # The program need not be installed here.
        sed 's#^ExecStart=/usr/bin/tresor#ExecStart=/bin/true#' "$unit" >"$work/units/$(basename "$unit")"
    done
    for unit in tresor-worker.service tresor-{guard,serve}@.service; do
        install -D -m 644 deploy/systemd/examples/machines.conf "$work/units/$unit.d/machines.conf"
    done
    for unit in worker node; do
        install -D -m 644 files-image/service.conf "$work/units/tresor-$unit.service.d/files.conf"
    done
    local said
    said=$(systemd-analyze verify --man=no "$work"/units/*.{service,socket} 2>&1) || { echo "$said"; return 1; }
    [ -z "$said" ] || { echo "$said"; return 1; }
    # Who writes restored disks has no folder that others do not see.
    ! grep -H '^PrivateTmp=yes' deploy/systemd/tresor-{worker,node}.service
}

# Exposure in tenths, as systemd counts it. A worker has more: it reads block devices and other people's files.
exposure() {
    local unit limit
    for unit in coordinator:15 console:15 worker:22 node:22 guard@:22 serve@:22 lab@:30; do
        limit=${unit#*:} unit=tresor-${unit%:*}.service
        systemd-analyze security --offline=true --threshold="$limit" --no-pager "$work/units/$unit" >"$work/exposure" || {
            tail -n 1 "$work/exposure"
            return 1
        }
    done
}

# What is installed is small, and its backtraces name lines all the same.
installed_program() {
    local bin=$work/installed/bin
    echo 'fn main() { println!("{}", std::backtrace::Backtrace::force_capture()); }' >"$work/traced.rs"
    rustc -C debuginfo=line-tables-only -o "$work/traced" "$work/traced.rs"
    deploy/install-program.sh "$work/traced" "$bin/traced" "$bin/.debug/traced.debug"
    [ $(($(stat -c %s "$bin/traced") * 4)) -lt "$(stat -c %s "$work/traced")" ] || { echo 'its symbols are in it'; return 1; }
    "$bin/traced" >"$work/trace"
    grep -q 'traced.rs:1:' "$work/trace" || { echo 'a backtrace names no line'; return 1; }
}

debian_package() { # binary
    local package
    package=$(TRESOR_DEB_COMPRESSION=none deploy/debian/build.sh "$1" "$work")
    dpkg-deb --contents "$package" >"$work/contents"
    for path in usr/bin/tresor usr/share/man/man1/tresor.1.gz usr/share/man/man1/tresor-worker-start.1.gz \
        usr/share/doc/tresor/docs/runbooks/TresorNoLeader.md usr/share/doc/tresor/deploy/prometheus/tresor-alerts.yaml \
        usr/share/doc/tresor/deploy/grafana/dashboards/fleet.json \
        usr/share/bash-completion/completions/tresor usr/lib/systemd/system/tresor-{worker,console,guard@,serve@,lab@}.service etc/tresor/worker.env \
        etc/tresor/hooks/dns-update{,.conf} etc/tresor/key-managers/transit; do
        grep -q " \./$path\$" "$work/contents" || { echo "the package lacks $path"; return 1; }
    done
    # What reads and writes every image that is not raw; apt does not install what is only suggested.
    dpkg-deb --field "$package" Depends Recommends | grep -qw qemu-utils || { echo 'qemu-utils does not come with the package'; return 1; }
}

debian_install() {
    [ "$(id -u)" = 0 ] || { echo "needs root"; return 77; }
    deploy/debian/check.sh "$work"/tresor_*.deb
}

dockerfile() {
    hadolint deploy/docker/Dockerfile || return 1
    # Of the stage that runs.
    sed -n '/^FROM .*RUNTIME_BASE/,$p' deploy/docker/Dockerfile | grep -qw -- 'install .*qemu-utils' || { echo 'the image lacks qemu-utils'; return 1; }
    # Cargo reads all crates of the workspace, whichever it builds.
    local crate
    for crate in $(sed -n 's/^members = \[\(.*\)\]$/\1/p' Cargo.toml | tr -d '",'); do
        grep -qx "!$crate" deploy/docker/Dockerfile.dockerignore || { echo "the image is built without $crate"; return 1; }
    done
}

compose() {
    # Secrets are files that a person makes; the check needs none of them.
    docker-compose -f deploy/docker/compose.yaml --profile command config --quiet
    docker-compose -f deploy/docker/compose.yaml --profile command config >"$work/compose.yaml"
    # Whoever is told to drop capabilities and to keep its root as it is, does so.
    python3 - "$work/compose.yaml" <<'EOF'
import sys, yaml
services = yaml.safe_load(open(sys.argv[1]))["services"]
wrong = [
    name
    for name, service in services.items()
    if service["image"].startswith("tresor:")
    and (not service.get("read_only") or service.get("cap_drop") != ["ALL"] or service.get("privileged"))
]
floating = [name for name, s in services.items() if not s["image"].startswith("tresor:") and s["image"].rpartition(":")[2] in ("", "latest")]
for name in wrong + floating:
    print(f"{name}: writes to its root, keeps capabilities, or has an image without a version")
# A disk that is restored into memory is lost with the container.
workers = {name: service for name, service in services.items() if name.startswith("worker")}
lost = [name for name, worker in workers.items() if any(place.startswith("/tmp") for place in worker.get("tmpfs", []))]
writable = lambda worker: [volume["target"] for volume in worker["volumes"] if not volume.get("read_only")]
lost += [name for name, worker in workers.items() if "/restored" not in writable(worker)]
for name in lost:
    print(f"{name}: has no folder for restored disks, or one in memory")
sys.exit(bool(wrong or floating or lost))
EOF
}

helm() {
    mkdir -p "$work/chart"
    local archive
    archive=$(deploy/helm/package.sh "$work/chart")
    local version
    version=$(sed -n 's/^appVersion: "\(.*\)"/\1/p' deploy/helm/tresor/Chart.yaml)
    # What the chart pulls: this version, as a page says how to build it.
    grep -q "^version = \"$version\"" Cargo.toml || { echo "the chart is of version $version, the program is not"; return 1; }
    grep -q "^docker push [^ ]*/tresor:$version\$" docs/getting-started/install.md || { echo "docs/getting-started/install.md pushes another image than tresor:$version"; return 1; }
    python3 deploy/helm/check.py "$archive"
}

image_scripts() { deploy/docker/check.sh "$1"; }

# conda-forge has the C library of AlmaLinux 9. The directory has no C++ library, and the loader may search no other.
old_libraries() { # binary
    local system=$cache/release-tools/conda/x86_64-conda-linux-gnu/sysroot/lib64
    [ -e "$system/libc.so.6" ] || { echo 'no glibc 2.34'; return 77; }
    deploy/check-libraries.sh "$1" || return 1
    mkdir "$work/old"
    cp "$cache/release-tools/conda/lib/libgcc_s.so.1" "$work/old"
    local tresor=("$system/ld-linux-x86-64.so.2" --inhibit-cache --library-path "$system:$work/old" "$1" --home "$work/old/home")
    head -c 1M /dev/urandom >"$work/old/disk.raw"
    "${tresor[@]}" backup "$work/old/disk.raw" --item old && "${tresor[@]}" restore old --to "$work/old/back.raw" &&
        cmp "$work"/old/{disk,back}.raw
}

ansible_run() {
    [ "$(id -u)" = 0 ] || { echo "needs root"; return 77; }
    have ansible-playbook || { echo 'no ansible-playbook'; return 77; }
    XDG_CACHE_HOME=${cache%/*} deploy/ansible/check.sh "$work"/tresor_*.deb
}

ansible() {
    (
        cd deploy/ansible
        ansible-playbook -i inventory/example.yml --syntax-check site.yml upgrade.yml >/dev/null
        ansible-lint --offline -q --nocolor
    )
}

yaml_files() {
    # How it looks is prettier's business; a key that is there twice is not.
    mapfile -t files < <(git ls-files --cached --others --exclude-standard deploy | grep -E '\.ya?ml$' | grep -v /templates/)
    yamllint -d '{rules: {key-duplicates: enable, indentation: {spaces: consistent, indent-sequences: whatever}, trailing-spaces: enable}}' "${files[@]}"
}

prometheus() {
    [ -e deploy/prometheus/tresor-alerts.yaml ] || { echo 'no alerts'; return 77; }
    # Its rules are where the container has them.
    sed "s#/etc/prometheus/#$PWD/deploy/prometheus/#" deploy/prometheus/prometheus.yaml >"$work/prometheus.yaml"
    promtool check config "$work/prometheus.yaml"
}

binary=${1:-$(ls -t "${CARGO_TARGET_DIR:-$cache/target}"/{debug,release}/tresor 2>/dev/null | head -n 1 || true)}

with systemd-analyze units units
if have systemd-analyze && systemd-analyze --help | grep -q -- --threshold; then
    check 'exposure of units' exposure
else
    skip 'exposure of units' 'no systemd-analyze security --threshold'
fi
with objcopy 'installed program' installed_program
if [ -z "$binary" ]; then
    skip 'Debian package' 'no binary'
elif ! have dpkg-shlibdeps; then
    skip 'Debian package' 'no dpkg-dev'
else
    check 'Debian package' debian_package "$binary"
    check 'Debian package, installed and purged' debian_install
    check 'Ansible, run' ansible_run
fi
if [ -n "$binary" ]; then check 'Proxmox plugin' deploy/proxmox/check.sh "$binary"; else skip 'Proxmox plugin' 'no binary'; fi
if [ -n "$binary" ]; then check 'scripts of the image' image_scripts "$binary"; else skip 'scripts of the image' 'no binary'; fi
if [ -n "$binary" ]; then check 'glibc 2.34' old_libraries "$binary"; else skip 'glibc 2.34' 'no binary'; fi
with actionlint workflows actionlint
check 'DNS hook' deploy/hooks/check.sh
with hadolint Dockerfile dockerfile
with docker-compose compose.yaml compose
if python3 -c 'import helm_python, kubernetes_validate' 2>/dev/null; then
    check 'Helm chart' helm
else
    skip 'Helm chart' 'no helm-python-sdk or kubernetes-validate'
fi
with ansible-lint Ansible ansible
with yamllint 'YAML files' yaml_files
with promtool prometheus.yaml prometheus

printf 'deploy: checked:'
printf ' %s;' "${passed[@]}"
echo
for name in "${skipped[@]}"; do printf 'deploy: SKIPPED: %s\n' "$name"; done
# What no check here can see: see deploy/README.md.
[ ${#failed[@]} = 0 ] || { printf 'deploy: FAILED: %s\n' "${failed[@]}"; exit 1; }
[ ${#skipped[@]} = 0 ] || [ -z "${TEST_TIER:-}" ] || { echo 'deploy: FAILED: the long tier may skip no check'; exit 1; }
