#!/usr/bin/env bash
# A real OpenStack from Debian 13, in its own root, mounts, processes and networks. It has no route out, and no metadata service.
# It needs root, mmdebstrap and overlayfs, but no KVM and no systemd. `cloud.sh` says what runs inside.
#
#   lab.sh image IMAGE          makes the root file system, unless it is there
#   lab.sh up DIR IMAGE         boots a new cloud on an overlay. DIR/share is its /srv
#   lab.sh run DIR COMMAND…     runs a command on the controller, as root and as the cloud's admin
#   lab.sh down DIR             cuts the power
set -euo pipefail
environment=(env -i HOME=/root LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin OS_CLOUD=admin LIBVIRT_DEFAULT_URI=qemu:///system)
here=$(dirname "$(realpath "$0")")

image() {
    local packages="python3-keystone glance-common placement-common nova-common neutron-common cinder-common python3-openstackclient
        python3-pymysql python3-memcache python3-libvirt python3-rbd uwsgi-plugin-python3 mariadb-server rabbitmq-server memcached
        openvswitch-switch ceph-mon ceph-mgr ceph-osd libvirt-daemon-system libvirt-clients qemu-system-x86 qemu-utils qemu-block-extra
        genisoimage e2fsprogs iproute2 procps sudo curl jq tini"
    # The recipe is written last. So an interrupted image, or one with other packages, is made again.
    [ "$(cat "$dir/recipe" 2>/dev/null)" != "$packages" ] || return 0
    rm -rf --one-file-system "$dir/base"
    # Python compiles only the modules that the services load, at their first start.
    unshare --mount mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/man/*' \
        --dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
        --dpkgopt='path-exclude=/usr/lib/python3/*/tests/unit/*' \
        --essential-hook='chroot "$1" dpkg-divert --no-rename /usr/bin/py3compile; ln -s true "$1/usr/bin/py3compile"' \
        --include="$packages" trixie "$dir/base"
    echo "$packages" >"$dir/recipe"
}

# Prints the id of the lab's first process. A stored id may be another process's by now.
first_process() {
    [ -e "$dir/pid" ] && grep -qzxF -- "$dir" "/proc/$(cat "$dir/pid")/cmdline" 2>/dev/null && pgrep -x -P "$(cat "$dir/pid")" tini
}

up() {
    [ ! -e "$dir/upper" ] || { echo "$dir has had a lab; name a new directory" >&2; exit 1; }
    mkdir -p "$dir"/{upper,work,root,share}
    unshare --mount --pid --net --uts --ipc --fork --kill-child "$0" power_on "$dir" "$(realpath "$1")" >"$dir/console" 2>&1 </dev/null &
    echo $! >"$dir/pid"
    until first_process >/dev/null; do
        kill -0 $! 2>/dev/null || { cat "$dir/console" >&2; exit 1; }
        sleep 0.2
    done
    run lab boot
}

power_on() {
    [ $$ = 1 ]
    mount -t overlay overlay -o "lowerdir=$1/base,upperdir=$dir/upper,workdir=$dir/work" "$dir/root"
    cd "$dir/root"
    install "$here/cloud.sh" usr/local/bin/lab
    mount -t proc proc proc
    mount -t sysfs -o ro sys sys
    mount --bind "$dir/share" srv
    mkdir opt/tresor
    mount --bind -o ro "$here/../.." opt/tresor
    mount -t tmpfs -o mode=755 run run
    mount -t tmpfs -o mode=755 dev dev
    cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev
    mkdir dev/{pts,net} run/lab
    mkdir -m 1777 dev/shm run/lock
    mknod -m 666 dev/net/tun c 10 200
    mount -t devpts -o newinstance,ptmxmode=666,gid=5 pts dev/pts
    ln -s pts/ptmx dev/ptmx
    # chroot would forbid the user namespaces of drills.
    pivot_root . mnt
    exec "${environment[@]}" sh -ec 'umount -l /mnt; hostname cloud; ip link set lo up; exec tini sleep infinity'
}

run() {
    local pid
    pid=$(first_process) || { echo "the lab is down" >&2; exit 1; }
    exec nsenter -t "$pid" -m -p -n -u -i "${environment[@]}" env -C /root "$@"
}

down() {
    local pid
    if pid=$(first_process); then
        kill -KILL "$pid"
        while [ -e "/proc/$pid/ns/pid" ]; do sleep 0.2; done
    fi
    rm -f "$dir/pid"
}

case ${1:-} in
image | up | power_on | run | down)
    mkdir -p "${2:?name a directory}"
    dir=$(realpath "$2")
    "$1" "${@:3}"
    ;;
*)
    sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
