#!/usr/bin/env bash
# Installs what the named groups of scripts/dependencies.sh need, and only what is missing. It first says what that is.
#
#   scripts/install-deps.sh [--dry-run] [GROUP…]    such as build, demo or test; build is the default
#
# System packages come from apt-get, with sudo when not root. It never removes or downgrades one. All else goes into Tresor's cache.
# Without apt-get or root, it goes on if the required tools are there.
set -euo pipefail
cd "$(dirname "$0")/.."

cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
export PATH=$cache/bin:$PATH:/usr/sbin:/sbin
mkdir -p "$cache/bin"
exec 9>"$cache/.install.lock"
flock 9 2>/dev/null || true # two builds at once: one installs, the other waits

have() { command -v "$1" >/dev/null 2>&1; }
say() { echo "install-deps: $*" >&2; }
is_root() { [ "$(id -u)" = 0 ]; }
as_root() { if is_root; then "$@"; else sudo "$@"; fi; }

# --- the plan: a group only calls these functions ----------------------------------------------------------------------

required=() optional=() notices=() steps=()
package() { [[ " ${required[*]} " == *" $1 "* ]] || required+=("$1"); }
command_from() { have "$1" || package "${2:-$1}"; }       # command [package]
path_from() { compgen -G "$1" >/dev/null || package "$2"; } # glob package
# Without such a package, a build is slower or the gate skips some tests.
optional_package() { optional+=("$1"); }
notice() { [[ "${notices[*]}" == *"$1"* ]] || notices+=("$1"); }
after_packages() { steps+=("${*@Q}"); } # command…

# --- apt ---------------------------------------------------------------------------------------------------------------

apt_options=()
apt_install() {
    # RUNLEVEL=1: a package starts no service. With --yes, apt-get refuses a downgrade.
    as_root env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 apt-get install --yes -qq --no-remove --no-install-recommends \
        -o APT::Get::allow-downgrades=false -o DPkg::Lock::Timeout=300 "${apt_options[@]}" "$@" >/dev/null
}

# Lets this run's apt-get take packages from backports. The sources of this machine stay as they are.
enable_backports() { # codename
    local mirror sources=$cache/backports.list
    [ -z "$(apt-get indextargets "Codename: $1-backports")" ] || return 0
    mirror=$(apt-get indextargets --format '$(REPO_URI)' "Codename: $1" | sed -n 1p)
    [ -n "$mirror" ] || { say "apt has no lists of $1"; exit 1; }
    {
        cat /etc/apt/sources.list 2>/dev/null || true
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1-backports main"
    } >"$sources"
    apt_options=(-o Dir::Etc::sourcelist="$sources")
    as_root apt-get update -qq "${apt_options[@]}" -o Dir::Etc::sourceparts=- -o APT::Get::List-Cleanup=0
}

# QEMU's packages must have one version. If the installed ones came from backports, so do the new ones.
install_required() {
    local name codename wanted=()
    for name in "${required[@]}"; do
        if [[ $name =~ ^(qemu-|seabios) && $(dpkg-query --show --showformat='${Version}' qemu-utils 2>/dev/null) == *~bpo* ]]; then
            codename=$(. /etc/os-release && echo "$VERSION_CODENAME")
            name+=/$codename-backports
        fi
        wanted+=("$name")
    done
    [ -z "${codename:-}" ] || enable_backports "$codename"
    apt_install "${wanted[@]}" || { say "apt-get failed, or would have to remove or downgrade a package. Please install: ${required[*]}"; exit 1; }
}

may_install() {
    have apt-get || return 1
    is_root && return
    have sudo || return 1
    # An optional package is not worth a password at each run.
    if [ ${#required[@]} = 0 ]; then sudo -n true 2>/dev/null; else sudo true; fi
}

install_packages() {
    local name
    if ! may_install; then
        [ ${#required[@]} = 0 ] || { say "that needs apt-get, and root or sudo. Please install these packages, or their equivalents: ${required[*]}"; exit 1; }
        say "that needs apt-get, and root or sudo; going on without ${optional[*]}"
        return
    fi
    as_root apt-get update -qq || say "apt-get update reported problems; going on with the lists there are"
    [ ${#required[@]} = 0 ] || install_required
    for name in "${optional[@]}"; do apt_install "$name" || say "going on without $name"; done
}

# --- plan, announce, install -------------------------------------------------------------------------------------------

# shellcheck source=scripts/dependencies.sh
. scripts/dependencies.sh

is_dry_run=
if [ "${1:-}" = --dry-run ]; then
    is_dry_run=yes
    shift
fi
for group in "${@:-build}"; do
    if ! declare -F "group_${group//-/_}" >/dev/null; then
        say "there is no group $group; the groups are: $(compgen -A function group_ | sed 's/^group_//; s/_/-/g' | xargs)"
        exit 2
    fi
    "group_${group//-/_}"
done

packages=("${required[@]}" "${optional[@]}")
[ ${#packages[@]} = 0 ] || say "will install these system packages, with their dependencies: ${packages[*]}"
for line in "${notices[@]}"; do say "will $line"; done
[ -z "$is_dry_run" ] || exit 0

# A service that starts all the same does not inherit the lock.
{
    [ ${#packages[@]} = 0 ] || install_packages
    for step in "${steps[@]}"; do eval "$step"; done
} 9>&-
