#!/usr/bin/env bash
# Runs the container image, which deploy/docker/build.sh has made: with the Compose file under podman, or with the Helm chart under a kubelet.
#
#   scripts/test-containers.sh IMAGE-ARCHIVE compose|chart
set -euo pipefail

scripts=$(cd "$(dirname "$0")" && pwd)
. "$scripts/machines/isolated.sh"
archive=$(realpath "$1") cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
cd "$scripts/.."
servers=$cache/servers/conda/bin
export PATH=$PATH:$servers HOME=$WORK

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# The engines keep files in these directories of the host.
isolate_engines() {
    mount -t tmpfs lib /var/lib
    mount -t tmpfs log /var/log
    mount --make-rshared /
    export CONTAINERS_CONF=$WORK/containers.conf CONTAINERS_STORAGE_CONF=$WORK/storage.conf
    printf '[storage]\ndriver = "overlay"\ngraphroot = "%s/storage"\nrunroot = "/run/containers"\n' "$WORK" >"$CONTAINERS_STORAGE_CONF"
    cat >"$CONTAINERS_CONF" <<CONF
[containers]
log_driver = "k8s-file"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
[network]
network_backend = "netavark"
CONF
    image=$(podman pull --quiet "oci-archive:$archive")
}

# derive NAME ENTRYPOINT PROGRAM…: no registry is used, so these programs of this host are added to our image.
derive() {
    local container program
    container=$(buildah from --pull-never "$image")
    for program in "${@:3}"; do buildah copy --quiet "$container" "$(realpath "$program")" "/usr/local/bin/${program##*/}"; done
    buildah config --entrypoint "$2" --cmd '' --user 0 --workingdir / --volume /var/lib/tresor- "$container"
    buildah commit --quiet --rm "$container" "$1"
}

# random_disk FILE MIB
random_disk() { head -c "${2}M" /dev/urandom >"$1"; }

compose_image() { sed -n "s|^ *image: \($1:.*\)|docker.io/\1|p" compose.yaml | head -n 1; }

# Without systemd, podman runs no health check by itself.
check_health() {
    while sleep 2; do
        podman ps --quiet --filter health=starting | xargs --no-run-if-empty --max-args 1 podman healthcheck run >/dev/null 2>&1 || true
    done
}

# Follows the first lines of the Compose file. Only Grafana is left out, because no package has it.
compose() {
    isolate_engines
    cp -r deploy "$WORK"
    cd "$WORK/deploy/docker"
    podman tag "$image" docker.io/library/tresor:latest
    derive "$(compose_image minio/minio)" '["minio"]' "$servers"/{minio,mc}
    derive "$(compose_image prom/prometheus)" '["prometheus"]' "$(command -v prometheus)"
    podman system service --time 0 unix:///run/podman.sock 2>"$WORK/podman.log" &
    check_health &
    export DOCKER_HOST=unix:///run/podman.sock
    await 'podman listens' test -S /run/podman.sock
    tresor() { docker-compose --progress quiet run --rm --no-TTY tresor "$@" </dev/null; }
    up() {
        local services
        mapfile -t services < <(docker-compose config --services | grep -v grafana)
        timeout 400 docker-compose --progress quiet up --no-build --pull never --detach "${services[@]}"
    }
    is_whole() { [ "$(tresor --json cluster status | jq '[.coordinators[] | select(.role == "voter")] + [.workers[] | select(.state == "ready")] | length')" = 5 ]; }
    is_scraped() { curl -sf 'http://127.0.0.1:9090/api/v1/query?query=count(up==1)' | jq -e '.data.result[0].value[1] | tonumber >= 5'; }

    mkdir disks && mkdir -m 700 secrets && mkdir -m 1777 restored
    for name in s3 grafana; do openssl rand -hex 24 >"secrets/$name.secret"; done
    random_disk web.raw 24
    qemu-img convert -O qcow2 web.raw disks/web.qcow2
    say 'up, backup and restore'
    up
    await 'three coordinators and two workers have joined' is_whole
    await 'the vault exists' tresor vault show main
    tresor backup --worker worker-1 web=/disks/web.qcow2
    tresor restore web --to worker-1:/restored/web.raw
    cmp web.raw restored/web.raw
    curl -sfL http://127.0.0.1:7424/ | grep -q 'Sign in' || fail 'the console has no page'
    await 'Prometheus scrapes all five' is_scraped

    say 'down and up'
    docker-compose --progress quiet down
    up
    await 'all are back' is_whole
    tresor restore web --to worker-2:/restored/again.raw
    cmp web.raw restored/again.raw
    docker-compose --progress quiet down --volumes
}

# Three coordinators, a console and workers, which come and go during backups.
chart() {
    local version number
    isolate_engines
    version=$(sed -n 's/^version: //p' deploy/helm/tresor/Chart.yaml)
    podman tag "$image" "docker.io/library/tresor:$version"
    derive localhost/pause:1 '["sleep", "infinity"]'
    . "$scripts/machines/kubernetes.sh"
    start_kubernetes localhost/pause:1 "docker.io/library/tresor:$version"
    add_volumes 7
    install -d -o 10001 "$WORK"/{store,restored}
    mkdir "$WORK/disks"
    for number in {1..6}; do random_disk "$WORK/disks/$number.raw" 24; done
    cat >"$WORK/values.yaml" <<YAML
coordinators: {antiAffinity: preferred, resources: {requests: {cpu: 10m}}}
console: {replicas: 1}
workers:
  kind: StatefulSet
  labels: {pool: pods}
  resources: {requests: {cpu: 10m}}
  hostPaths: [$WORK/disks]
  restorePaths: [$WORK/restored]
  hostData: $WORK/worker
  extraVolumes: [{name: store, hostPath: {path: $WORK/store}}]
  extraVolumeMounts: [{name: store, mountPath: /store}]
YAML
    local helm=(prod "$(deploy/helm/package.sh "$WORK")" --values "$WORK/values.yaml")
    tresor() { kubectl exec prod-tresor-coordinator-1 --container coordinator -- tresor --cluster this-host "$@"; }
    has_workers() { [ "$(tresor --json worker list | jq '[.workers[] | select(.state == "ready")] | length')" = "$1" ]; }
    has_jobs() { [ "$(tresor --json job list | jq --arg state "$1" '[.jobs[] | select(.kind == "backup" and .state == $state)] | length')" = "$2" ]; }
    scale() { kubectl scale statefulset prod-tresor-worker --replicas "$1"; }

    say 'install'
    helm install "${helm[@]}" >/dev/null
    for object in statefulset/prod-tresor-{coordinator,worker} deployment/prod-tresor-console; do
        kubectl rollout status --timeout 10m "$object" || { kubectl describe pods; fail "$object is not ready"; }
    done
    kubectl exec prod-tresor-coordinator-1 --container coordinator -- tresor login --local
    tresor vault create main --store file:///store/main

    say 'from two workers to four, and to one, during backups'
    tresor limit set store main --upload 200kB/s
    for number in {1..6}; do
        tresor item protect "disk-$number" "$WORK/disks/$number.raw" --worker-label pool=pods
        tresor backup --item "disk-$number" --detach
    done
    await 'two backups run' has_jobs running 2
    scale 4
    await 'four backups run' has_jobs running 4
    scale 1
    await 'one worker is left' has_workers 1
    tresor limit remove store main
    await 'all backups are done' has_jobs 'done' 6
    for number in {1..6}; do
        tresor restore "disk-$number" --to "prod-tresor-worker-0:$WORK/restored/$number.raw"
        cmp "$WORK"/{disks,restored}/"$number.raw"
    done

    say 'the first coordinator is rescheduled, and a DaemonSet reads a disk of root'
    kubectl delete pod prod-tresor-coordinator-0
    helm upgrade "${helm[@]}" --set workers.kind=DaemonSet --set workers.readAnyFile=true >/dev/null
    for object in statefulset/prod-tresor-coordinator daemonset/prod-tresor-worker; do kubectl rollout status --timeout 10m "$object"; done
    (umask 077 && random_disk "$WORK/disks/private.raw" 4)
    tresor backup --worker node "private=$WORK/disks/private.raw"
    tresor restore private --to "node:$WORK/restored/private.raw"
    cmp "$WORK"/{disks,restored}/private.raw
}

case ${2:-} in
    compose | chart) "$2" ;;
    *) sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2 ;;
esac
say passed
