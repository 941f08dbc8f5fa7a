#!/usr/bin/env bash
# Installs MinIO, SeaweedFS, Garage, rclone, Vault, PowerShell and a Kubernetes API server from conda-forge, for the long tests.
# They live beside the servers of scripts/test-servers.sh. Running it again when they are there takes no network.
set -euo pipefail

# Pinned, because docs/guides/stores.md names the versions that were tried.
PACKAGES=(minio-server=2025.01.20.14.49.07 minio-client=2025.08.13.08.35.41 seaweedfs=4.18 garage=2.2.0 rclone=1.73.3 vault=2.0.1 powershell=7.6.6
    kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16)

exec "$(dirname "$0")/conda.sh" "${TRESOR_TEST_SERVERS:-${XDG_CACHE_HOME:-$HOME/.cache}/tresor/servers}" "${PACKAGES[@]}"
