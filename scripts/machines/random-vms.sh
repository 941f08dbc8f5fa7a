#!/usr/bin/env bash
# Makes VMs with random devices and storage at site a, and lets site b lack random things for them. The same seed gives the same VMs.
# Source it after sites.sh, in WORK. A VM that lacks something gets the file NAME.lack, with the command that mends that.

set -euo pipefail

: "${images:?source sites.sh first}"
ceph_secret=2a5b08e4-3dca-4ff9-9cd1-40389758d081

# chance PERCENT. It must not run in a subshell, which has another seed.
chance() { ((RANDOM % 100 < $1)); }

# lacks VM COMMAND: true for some VMs. Otherwise the command gives site b the thing at once.
lacks() {
    if chance 14 && [ ! -e "$1.lack" ]; then
        echo "$2" >"$1.lack"
    else
        eval "$2"
        return 1
    fi
}

# libvirt_object SITE net|pool XML: defines and starts a network or a storage pool, also in the place of another.
libvirt_object() {
    local name
    name=$(sed 's/.*<name>\([^<]*\)<\/name><!---->.*/\1/' <<<"$3")
    echo "$3" >"$1/lib/object.xml"
    inside "$1" virsh -q "$2-destroy $name; $2-undefine $name" >/dev/null 2>&1 || true
    inside "$1" virsh -q "$2-define /var/lib/object.xml; $2-start $name" >/dev/null
}

# network SITE NAME [PORT GROUPS]
network() {
    libvirt_object "$1" net "<network><name>$2</name><!----><forward mode='bridge'/><bridge name='lan-$1'/>${3:-}</network>"
}

# Both sites get a pool of files, a pool in Ceph, and an address for their displays.
prepare_sites() {
    "${here:?}/small-ceph.sh" start "$WORK/ceph" memstore >/dev/null
    export CEPH_CONF=$WORK/ceph/ceph.conf
    local port key
    port=$(sed -n 's/^mon host.*:\([0-9]*\)\]/\1/p' "$CEPH_CONF")
    monitor="<host name='127.0.0.1' port='$port'/>"
    for site in a b; do ceph osd pool create "vms-$site" 8 2>/dev/null && rbd pool init "vms-$site"; done
    key=$(ceph auth get-or-create-key client.libvirt mon 'profile rbd' osd 'profile rbd')
    ceph auth get-or-create client.backup mon 'allow r' osd 'profile rbd' >backup.keyring
    for site in a b; do
        echo "127.0.$(number $site).20 display" >>$site/etc/hosts
        mkdir -p $site/etc/ceph $site/etc/tresor/providers $site/lib/{ssd,pooled,host}
        grep -E '^(\[global|fsid|mon host)' "$CEPH_CONF" >$site/etc/ceph/ceph.conf
        install -m 644 backup.keyring $site/etc/ceph/ceph.client.backup.keyring
        printf '%s\n' 'program = "rbd"' '[settings]' 'user = "backup"' "pools = ['vms-$site']" '[libvirt]' \
            "monitors = ['127.0.0.1:$port']" 'user = "libvirt"' "secret = '$ceph_secret'" >$site/etc/tresor/providers/ceph.toml
        echo "<secret><uuid>$ceph_secret</uuid><usage type='ceph'><name>libvirt</name></usage></secret>" >$site/lib/secret.xml
        inside $site virsh -q "secret-define /var/lib/secret.xml; secret-set-value $ceph_secret $key" >/dev/null 2>&1
        libvirt_object $site pool "<pool type='dir'><name>files</name><!----><target><path>/var/lib/pooled</path></target></pool>"
        libvirt_object $site pool "<pool type='rbd'><name>ceph</name><!----><source><name>vms-$site</name>$monitor<auth type='ceph' username='libvirt'><secret uuid='$ceph_secret'/></auth></source></pool>"
    done
    unset CEPH_CONF
    touch loops as-files
    printf '%s\n' '[[network]]' "a = { bridge = 'lan-a' }" "b = { bridge = 'lan-b' }" \
        '[[storage]]' "a = { pool = 'ceph' }" "b = { pool = 'ceph' }" '[[storage]]' "a = { pool = 'files' }" "b = '/var/lib/ssd'" >common.mappings
}

release_devices() { [ ! -s loops ] || xargs -n 1 losetup --detach <loops; }

# add_disk VM TARGET: adds a disk with the content of disk.raw to `devices`, on a random kind of storage.
add_disk() {
    local name=$1-$2 type=file format=raw source loop
    source="<source file='$images/$name'/>"
    case $((RANDOM % 10)) in
    0 | 1) cp disk.raw "a/lib/libvirt/images/$name" ;;
    2 | 3) format=qcow2 && qemu-img convert -O qcow2 disk.raw "a/lib/libvirt/images/$name" ;;
    4)
        format=qcow2 && cp disk.raw "a/lib/host/$name.base"
        inside a qemu-img create -q -f qcow2 -F raw -b "/var/lib/host/$name.base" "$images/$name"
        ;;
    5)
        source="<source file='/var/lib/$name-a/disk'/>"
        install -D disk.raw "a/lib/$name-a/disk"
        printf '%s\n' '[[storage]]' "a = '/var/lib/$name-a'" "b = '/var/lib/$name-b'" >"$name.mappings"
        # The worker can write there, and only a real start shows that QEMU cannot.
        install -d -m 700 "b/lib/$name-b"
        lacks "$1" "chmod 755 b/lib/$name-b" || true
        ;;
    6)
        type=volume source="<source pool='files' volume='$name'/>"
        cp disk.raw "a/lib/pooled/$name" && inside a virsh -q pool-refresh files >/dev/null
        ;;
    7 | 8)
        type=block source="<source dev='/dev/net/$name'/>"
        if chance 30; then format=qcow2; fi
        qemu-img convert -O $format disk.raw "$name.device"
        [ $format = raw ] || truncate -s 48M "$name.device"
        loop=$(losetup --find --show "$name.device" | tee -a loops)
        inside a mknod "/dev/net/$name" b 7 "$(stat -c %Lr "$loop")"
        lacks "$1" "echo $1 >>as-files" || true
        ;;
    9)
        type=network
        source="<source protocol='rbd' name='vms-a/$name'>$monitor<auth username='libvirt'><secret type='ceph' uuid='$ceph_secret'/></auth></source>"
        rbd --conf ceph/ceph.conf import --no-progress disk.raw "vms-a/$name"
        touch "$1.warm"
        ;;
    esac
    devices+="<disk type='$type'><driver name='qemu' type='$format'/>$source<target dev='$2' bus='virtio'/></disk>"
}

add_cards() {
    local card="<model type='virtio'/><rom enabled='no'/></interface>" groups="<portgroup name='office' default='yes'/><portgroup name='dmz'/>"
    if chance 50; then devices+="<interface type='bridge'><source bridge='lan-a'/>$card"; fi
    if chance 15; then devices+="<interface type='user'>$card"; fi
    case $((RANDOM % 6)) in
    0 | 1)
        network a "$1" "$groups"
        devices+="<interface type='network'><source network='$1' portgroup='dmz'/>$card"
        printf '%s\n' '[[network]]' "a = { network = '$1' }" "b = { network = '$1' }" >"$1.mappings"
        if chance 50; then network b "$1"; fi
        lacks "$1" "network b $1 \"$groups\"" || true
        ;;
    2)
        ip link add "$1-a" up type bridge && ip link add "$1-b" up type bridge
        devices+="<interface type='bridge'><source bridge='$1-a'/>$card"
        # A Linux bridge takes no VLAN tag from libvirt.
        printf '%s\n' '[[network]]' "a = { bridge = '$1-a' }" "b = { bridge = '$1-b', vlan = 10 }" >"$1.mappings"
        lacks "$1" "sed -i 's/, vlan = 10//' $1.mappings" || true
        ;;
    esac
}

# add_others VM NUMBER
add_others() {
    truncate -s 1M "a/lib/host/$1."{cd,read-only,shared}
    if chance 25; then devices+="<disk type='file' device='cdrom'><source file='/var/lib/host/$1.cd'/><target dev='hdc'/></disk>"; fi
    if chance 15; then devices+="<disk type='file'><source file='/var/lib/host/$1.read-only'/><target dev='vdr' bus='virtio'/><readonly/></disk>"; fi
    if chance 15; then
        devices+="<disk type='file'><source file='/var/lib/host/$1.shared'/><target dev='vds' bus='virtio'/><shareable/></disk>"
        touch "$1.shares"
    fi
    if chance 50; then truncate -s 1M "b/lib/host/$1."{cd,read-only}; fi
    if chance 25; then
        local display="<graphics type='vnc' port='$((6000 + $2))' autoport='no' listen='display'/><video/>"
        devices+=$display
        define b "beside-$1" "$display" >/dev/null
        lacks "$1" "inside b virsh -q destroy beside-$1 >/dev/null" || true
    fi
    if chance 25; then
        devices+="<serial type='pty'><log file='/var/log/$1/console'/></serial>"
        install -d -m 777 "a/log/$1"
        lacks "$1" "install -d -m 777 b/log/$1" || true
    fi
    if chance 25; then
        devices+="<rng model='virtio'><backend model='random'>/var/lib/host/$1.random</backend></rng>"
        install -m 644 disk.raw "a/lib/host/$1.random" && install -m 600 disk.raw "b/lib/host/$1.random"
        lacks "$1" "chmod 644 b/lib/host/$1.random" || true
    fi
    if chance 15; then devices+="<tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm>"; fi
    if chance 25; then devices+="<watchdog model='i6300esb'/><controller type='scsi' model='virtio-scsi'/>"; fi
    if chance 25; then settings+='<genid/>'; fi
    if chance 20; then
        firmware="<loader readonly='yes' type='pflash'>/var/lib/host/$1.rom</loader><nvram>/var/lib/host/$1.variables</nvram>"
        cp /usr/share/seabios/bios-256k.bin "a/lib/host/$1.rom" && truncate -s 128K "a/lib/host/$1.variables"
        lacks "$1" "cp a/lib/host/$1.rom b/lib/host/" || true
    fi
}

# random_vm NUMBER: starts VM vmNUMBER at site a.
random_vm() {
    local vm=vm$1 devices='' settings='' firmware=''
    boot_disk disk.raw && truncate -s 16M disk.raw
    add_disk "$vm" vda
    if chance 40; then
        echo "$vm" >disk.raw && truncate -s 8M disk.raw
        add_disk "$vm" vdb
    fi
    add_cards "$vm"
    add_others "$vm" "$1"
    if chance 50; then touch "$vm.warm"; fi
    cat >a/lib/vm.xml <<XML
<domain type='qemu'><name>$vm</name><memory unit='MiB'>32</memory>$settings<features><acpi/></features>
<os><type arch='x86_64' machine='pc'>hvm</type>$firmware</os><devices>$devices</devices></domain>
XML
    inside a virsh -q "define /var/lib/vm.xml; start $vm" >/dev/null
}
