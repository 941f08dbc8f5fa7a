#!/usr/bin/env bash
# Test hosts with a real systemd and Debian 13's default libvirt, as containers. They have no AppArmor.
#
# Source this first, as root, instead of isolated.sh. $WORK/share is /srv on every host, and $WORK/NAME/root is a host's file system.
set -euo pipefail

image=${XDG_CACHE_HOME:-$HOME/.cache}/tresor/systemd-host
[ $$ = 1 ] || "$(dirname "${BASH_SOURCE[0]}")/systemd-image.sh" "$image"
. "$(dirname "${BASH_SOURCE[0]}")/isolated.sh"

# The hierarchies in which systemd keeps its processes.
systemd_groups() { awk -v name="${WORK##*/}" '$2 ~ "^/sys/" && ($3 == "cgroup2" || $4 ~ /name=systemd/) { print $2 "/" name }' /proc/mounts; }

# on HOST COMMAND: runs a shell command there, as root.
on() (
    for group in $(systemd_groups); do
        [ ! -d "$group/$1/payload/init.scope" ] || echo "$BASHPID" >"$group/$1/payload/init.scope/cgroup.procs"
    done
    init=$(pgrep -x -P "$(cat "$WORK/$1/pid")" systemd)
    exec nsenter --target "$init" --all env -i HOME=/root LANG=C.UTF-8 PATH=/usr/sbin:/usr/bin bash -o pipefail -ec "cd; $2"
)

# boot HOST…: the hosts know each other by these names.
boot() {
    local name number=0 root
    for name; do
        number=$((number + 1)) root=$WORK/$name/root
        mkdir -p "$WORK/$name"/{upper,work,root}
        mount -t overlay overlay -o "lowerdir=$image/root,upperdir=$WORK/$name/upper,workdir=$WORK/$name/work" "$root"
        echo "$name" >"$root/etc/hostname"
        printf '%032x\n' "$number" >"$root/etc/machine-id"
        # Debian gives a host's own name a loopback address.
        printf '%s\n' "$@" | awk -v own="$name" 'BEGIN { print "127.0.0.1 localhost" } { print ($1 == own ? "127.0.1.1" : "192.0.2." NR), $1 }' >"$root/etc/hosts"
        ip netns add "$name"
        ip link add "to-$name" up master br0 type veth peer name eth0 netns "$name"
        ip -n "$name" address add "192.0.2.$number/24" dev eth0
        ip -n "$name" link set eth0 up
        (
            for group in $(systemd_groups); do mkdir -p "$group/$name" && echo "$BASHPID" >"$group/$name/cgroup.procs"; done
            export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
            exec setsid systemd-nspawn --boot --directory "$root" --machine "$name" --register=no --keep-unit --console=read-only \
                --network-namespace-path "/run/netns/$name" --capability=CAP_NET_ADMIN --resolv-conf=off --link-journal=no --bind "$WORK/share:/srv"
        ) >"$WORK/$name/console" 2>&1 </dev/null &
        echo $! >"$WORK/$name/pid"
    done
    for name; do
        await "$name has booted" on "$name" 'systemctl is-active multi-user.target' || { cat "$WORK/$name/console" >&2 && return 1; }
        # udev does this on a real host.
        on "$name" 'chmod 666 /dev/net/tun'
    done
}

# power_off HOST: it ends at once, and its address answers no more.
power_off() {
    ip link set "to-$1" down
    pkill -KILL -x -P "$(cat "$WORK/$1/pid")" systemd
}
