#!/usr/bin/env bash
# Installs MinIO, SeaweedFS, Garage, rclone, Vault, PowerShell and a Kubernetes API server from conda-forge, for the long tests.
# They live beside the servers of scripts/test-servers.sh. Running it again when they are there takes no network.
set -euo pipefail

# Pinned, because docs/stores.md names the versions that were tried.
PACKAGES=(minio-server=2025.01.20.14.49.07 minio-client=2025.08.13.08.35.41 seaweedfs=4.18 garage=2.2.0 rclone=1.73.3 vault=2.0.1 powershell=7.6.6
    kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16)
MICROMAMBA=2.9.0-0

servers=${TRESOR_TEST_SERVERS:-${XDG_CACHE_HOME:-$HOME/.cache}/tresor/servers}
mkdir -p "$servers"
exec 9>"$servers/.lock"
if command -v flock >/dev/null; then flock 9; fi
[ "$(cat "$servers/conda.version" 2>/dev/null)" != "${PACKAGES[*]}" ] || exit 0

if ! micromamba=$(command -v micromamba); then
    micromamba=$servers/micromamba
    platform=linux-$(uname -m | sed 's/x86_64/64/')
    curl -fsSL -o "$micromamba" "https://github.com/mamba-org/micromamba-releases/releases/download/$MICROMAMBA/micromamba-$platform"
    chmod +x "$micromamba"
fi

echo "real stores: installing ${PACKAGES[*]}"
# The stamp is written last, so that an interrupted installation is done again.
rm -rf "$servers/conda" "$servers/conda.version"
"$micromamba" create --quiet --yes --prefix "$servers/conda" --override-channels --channel conda-forge "${PACKAGES[@]}"
echo "${PACKAGES[*]}" >"$servers/conda.version"
