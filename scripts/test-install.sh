#!/usr/bin/env bash
# Follows docs/getting-started/install.md as typed, on hosts with systemd and the default libvirt. Needs root.
#
#   scripts/test-install.sh BINARY server|browser|cluster|upgrade|packages|lost_host|late_mount
set -euo pipefail

scripts=$(cd "$(dirname "$0")" && pwd)
. "$scripts/machines/systemd-hosts.sh"
binary=$(realpath "$1") cache=${XDG_CACHE_HOME:-$HOME/.cache}/tresor
cd "$scripts/.."
export TRESOR_DEB_COMPRESSION=none
images=/var/lib/libvirt/images
# The host that gets the page's commands for backup-1.
server=kvm-1
# apt discards an answer that is typed ahead.
echo 'APT::Get::Assume-Yes "true";' >"$WORK/share/apt.conf"

fail() {
    for host in "$WORK"/*/pid; do
        on "$(basename "$(dirname "$host")")" 'journalctl --no-pager --output cat --lines 12 --unit "tresor*"' 2>/dev/null || true
    done
    echo "FAILED: $*" >&2
    exit 1
}

# commands SECTION: the commands below a heading of the manual, each after the host that its block names.
commands() {
    awk -v section="$1" -v server="$server" '
        /^```/ { host = $2 == "backup-1" ? server : $2; next }
        /^#+ / && !host { sub(/^#+ /, ""); is_inside = $0 == section }
        is_inside && host { print host, $0 }' docs/getting-started/install.md docs/operations/operations.md
}

# follow SECTION COUNT: types them at a terminal, pastes the last join token where the page says so, and answers yes.
follow() {
    local lines line keys
    mapfile -t lines < <(commands "$1")
    [ ${#lines[@]} = "$2" ] || fail "the section $1 has ${#lines[@]} commands, not $2"
    for line in "${lines[@]}"; do
        say "$line"
        keys=y
        [[ $line != *'asks for the token'* ]] || keys=$token$'\n'y
        echo "${line#* }" >"$WORK/share/line"
        on "${line%% *}" "cd /srv; APT_CONFIG=/srv/apt.conf TERM=dumb script --quiet --return --command 'bash -e line' /dev/null" <<<"$keys" | tee "$WORK/said" || fail "$line"
        [[ $line != *join-token* ]] || token=$(grep -o -m 1 'tresor_join[[:graph:]]*' "$WORK/said")
    done
}

# install_guest: virt-install's VM with UEFI and a TPM, whose kernel and agent come from the tests' guest.
install_guest() {
    cp -r "$cache/guest" "$WORK/share"
    mke2fs -q -t ext4 "$WORK/share/web.raw" 64M
    local firmware=firmware=efi,firmware.feature0.name=secure-boot,firmware.feature0.enabled=no
    on kvm-1 "qemu-img convert -O qcow2 /srv/web.raw $images/web.qcow2; chmod 600 $images/web.qcow2
        virt-install --name web --memory 256 --vcpus 1 --osinfo debian12 --import --disk $images/web.qcow2 --network user --graphics none --noautoconsole \
        --tpm default --boot $firmware,kernel=/srv/guest/vmlinuz,initrd=/srv/guest/initrd.gz,kernel_args='console=ttyS0 quiet no_timer_check'"
    await 'the guest is up' on kvm-1 'virsh guestinfo web --hostname'
}

# install_plain HOST NAME: a VM whose guest never writes, with a known pattern on its disk.
install_plain() {
    on "$1" "qemu-img create -q -f qcow2 $images/$2.qcow2 16M; qemu-io -c 'write -P 7 0 1M' $images/$2.qcow2
        virt-install --name $2 --memory 64 --vcpus 1 --osinfo debian12 --import --disk $images/$2.qcow2 --network none --graphics none --noautoconsole --channel none"
}

# undo COMMAND PATTERN…: `doctor` names what the command breaks on kvm-2, and `setup` repairs it.
undo() {
    say "undo: $1"
    on kvm-2 "$1"
    ends kvm-2 1 'tresor doctor' "${@:2}"
    ends kvm-2 0 'tresor setup --yes'
}

undo_each_step() {
    local units=/etc/systemd/system unit
    local restart='systemctl daemon-reload; systemctl restart tresor-worker; until [ -S /run/tresor-worker/doctor ]; do sleep 0.2; done'
    undo 'gpasswd --delete tresor libvirt' 'not in the group libvirt' 'FAILED +libvirt'
    undo "rm -r /var/lib/libvirt/swtpm; $restart" 'swtpm is missing' 'FAILED +restores .*swtpm'
    undo "rm $units/tresor-worker.service.d/10-setup.conf; $restart" 'worker.service.d/10-setup.conf is missing' \
        'does not use libvirt' "FAILED +restores .*$images" 'FAILED +stores .*/srv/backup/main'
    undo "rm $units/tresor-serve@.service.d/10-setup.conf; systemctl daemon-reload" 'serve@.service.d/10-setup.conf is missing' 'FAILED +restores'
    undo "rm $units/tresor-guard@.service.d/10-setup.conf" 'guard@.service.d/10-setup.conf is missing'
    undo 'rm /etc/libvirt/hooks/qemu.d/tresor' 'qemu.d/tresor is missing'
    undo 'systemctl disable --now tresor-lab.socket' 'lab.socket is not running' 'FAILED +drills'
    for unit in guard.socket serve.socket worker.service; do
        undo "systemctl disable --now tresor-$unit" "$unit is not running" "$unit is not enabled"
    done

    say 'faults that no setup repairs'
    ends kvm-2 1 'mv /var/lib/tresor/worker/identity .; trap "mv identity /var/lib/tresor/worker" EXIT; tresor doctor' 'has joined no cluster'
    ends kvm-2 0 'mv /etc/tresor/setup.toml .; tresor doctor; mv setup.toml /etc/tresor' 'setup.toml is missing'
    ends kvm-2 1 'mount -t tmpfs -o mode=755 lost /srv/backup; trap "umount /srv/backup" EXIT; tresor doctor' 'backup is missing, is not mounted' 'cannot use file:///srv/backup/main'
    ends kvm-2 0 "chmod 700 $images; tresor doctor; chmod 711 $images" "chmod a.x $images"
    ends kvm-2 1 'ip rule add dport 7422 prohibit; trap "ip rule delete dport 7422 prohibit" EXIT; tresor doctor' 'FAILED +peers .*kvm-1'
    ends kvm-1 1 'systemctl stop tresor-coordinator; tresor doctor' 'coordinator.service is not running' 'FAILED +coordinators'
    ends kvm-1 0 'tresor setup --yes'
}

# A backup server, and two hypervisors that do not see its disks.
backup_server() {
    local host
    server=backup-1
    deploy/debian/build.sh "$binary" "$WORK/share"
    boot kvm-1 kvm-2 backup-1
    on backup-1 'mkdir /srv/backup /var/disks; mount --bind /var/disks /srv/backup'
    install_guest
    follow 'The backup server' 5
    follow 'Each hypervisor' 2
    on kvm-2 "apt-get install --yes /srv/tresor_*.deb; echo '$token' >token; tresor setup hypervisor --join backup-1:7420 --token-file token --yes"
    follow 'Protect a VM' 1
    follow 'Check the result' 4
    on kvm-1 'virsh destroy web'
    follow 'Restore and drill' 2
    on kvm-2 "qemu-img convert $images/web-2/vda.qcow2 /srv/back.raw"
    debugfs -R 'cat /frozen' "$WORK/share/back.raw" | grep -q freeze || fail 'the restored disk lacks what the guest wrote at its freeze'

    say 'instant recovery on a source worker'
    install_plain kvm-2 plain
    await 'the VM is protected' on backup-1 'tresor item protect plain --machine plain --policy nightly'
    on backup-1 'tresor backup --item plain; tresor restore plain --machine kvm-2:instant --start-now'
    on kvm-2 "virsh destroy instant; qemu-io -c 'read -P 7 0 1M' $images/instant/vda.qcow2"
    for host in kvm-1 kvm-2; do
        ends $host 0 'tresor doctor'
        ends $host 1 'ls -A /srv/backup | grep .'
    done
}

cluster() {
    deploy/debian/build.sh "$binary" "$WORK/share"
    boot kvm-1 kvm-2
    install_guest
    follow 'Without a backup server' 5
    ends kvm-1 0 "$(commands 'Without a backup server' | grep -o 'tresor setup.*')" 'nothing changes'
    follow 'Check the result' 4
    follow 'More workers with full trust' 3
    on kvm-1 'virsh destroy web'
    follow 'Restore and drill' 2
    ends kvm-2 0 'ls /var/lib/libvirt/swtpm/$(virsh domuuid web-2)/tpm2; virsh dumpxml web-2' permall '<nvram'
    on kvm-2 "qemu-img convert $images/web-2/vda.qcow2 /srv/back.raw"
    debugfs -R 'cat /frozen' "$WORK/share/back.raw" | grep -q freeze || fail 'the restored disk lacks what the guest wrote at its freeze'

    say 'a dry run knows where the unit may not write'
    ends kvm-1 0 'tresor restore web --to kvm-2:/opt/web.raw --dry-run' 'would be refused.*read-only' --restore-dir
    on kvm-2 'mount --bind -o ro /var/lib/libvirt/swtpm /mnt; mount --bind /mnt /var/lib/libvirt/swtpm'
    ends kvm-1 0 'tresor restore web --machine kvm-2:web-3 --dry-run' 'would be refused.*swtpm.*read-only'
    on kvm-2 'umount /var/lib/libvirt/swtpm /mnt'

    ends kvm-1 2 'tresor setup console --certificate ~/.profile --key ~/.profile --yes' 'cannot read .*profile'
    ends kvm-1 0 'tresor setup console --behind-proxy --yes' 'listens at 127.0.0.1:7424'
    ends kvm-2 0 'tresor setup --libvirt-hook --scratch-dir /var/scratch --yes' 'can write in /var/scratch'
    undo_each_step

    say 'instant recovery, and a VM with a bitmap in its image'
    install_plain kvm-2 plain
    await 'the VM is protected' on kvm-1 'tresor item protect plain --machine plain --policy nightly'
    on kvm-1 'tresor backup --item plain; tresor restore plain --machine kvm-2:instant --start-now'
    ends kvm-2 0 'virsh qemu-monitor-command plain query-named-block-nodes --pretty | grep persistent' true
    follow Uninstalling 2
    ends kvm-2 0 'virsh snapshot-create-as plain one; virsh snapshot-revert plain one; virsh domstate plain' running
    ends kvm-2 1 '{ find /etc -name "*tresor*"; getent group libvirt; } | grep tresor'
}

# The released version, set up by hand as its own manual says.
upgrade() {
    local release=2459f5ed host old='runuser -u tresor -- tresor --home /var/lib/tresor'
    mkdir "$WORK/release"
    git archive $release | tar -x -C "$WORK/release"
    "$WORK/release/deploy/debian/build.sh" "${CARGO_TARGET_DIR:-target}/released/$release/tresor" "$WORK/share"
    deploy/debian/build.sh "$binary" "$WORK/share"
    boot kvm-1 kvm-2
    install_plain kvm-1 web
    for host in kvm-1 kvm-2; do
        on $host 'dpkg -i /srv/tresor_0.1.0*.deb; usermod -aG libvirt tresor; install -d -o tresor /srv/backup; cd /usr/share/doc/tresor/examples
            for unit in worker guard@ serve@; do install -D -m 644 -t /etc/systemd/system/tresor-$unit.service.d machines.conf file-store.conf; done
            sed -i "s/^#\(TRESOR_WORKER_JOIN=.--join\) [^ ]*/\1 kvm-1:7420/" /etc/tresor/worker.env; systemctl daemon-reload'
    done
    on kvm-1 "$old --json cluster init prod --address kvm-1:7420" >"$WORK/founded"
    jq -r .token "$WORK/founded" >"$WORK/share/admin"
    on kvm-1 "systemctl enable --now tresor-coordinator
        tresor login kvm-1:7420 --token-file /srv/admin --ca-fingerprint $(jq -r .ca_fingerprint "$WORK/founded")
        echo 'cluster = \"prod\"' >.local/share/tresor/config.toml; tresor cluster join-token create --role worker --uses 2 >/srv/token"
    for host in kvm-1 kvm-2; do on $host 'cp /srv/token /etc/credstore/tresor.worker.token; systemctl enable --now tresor-worker'; done
    await 'the VM is known' on kvm-1 'tresor item discover | grep web'
    on kvm-1 'tresor vault create main --store file:///srv/backup/main; tresor item protect web --machine web; tresor backup --item web'

    follow Upgrade 6
    await 'both workers are back' on kvm-1 '! tresor worker list | grep -F 0.1.0'
    ends kvm-1 0 'tresor worker list | grep -c -F "$(tresor --version)"' '^2$'
    ends kvm-1 0 'tresor doctor' 'libvirt lists 1 VM'
    ends kvm-2 0 'tresor setup hypervisor --yes'
    on kvm-1 'tresor restore web --machine kvm-2:web-2; tresor backup --item web'
    on kvm-2 "qemu-io -c 'read -P 7 0 1M' $images/web-2/vda.qcow2"
}

# The rpm and the tarball, each on a standalone host. One runs QEMU as root.
packages() {
    local node='runuser -u tresor -- tresor --home /var/lib/tresor'
    deploy/rpm/files-image.sh "$cache/files-image" "$WORK/share"
    deploy/rpm/build.sh "$binary" "$WORK/share"
    deploy/tarball/build.sh "$binary" "$WORK/share"
    boot kvm-1 kvm-2
    # This host's rpm knows none of its packages.
    on kvm-1 'rpm --install --nodeps /srv/*.rpm'
    install_plain kvm-1 web
    follow 'Standalone mode' 5
    ends kvm-1 0 'tresor doctor' 'ok +files +the image is installed'
    on kvm-1 "$node backup --item web; rpm --erase tresor-files-image tresor"

    on kvm-2 'tar -xf /srv/*.tar.gz; tresor-*/install.sh'
    ends kvm-2 0 'tresor setup standalone hypervisor --no-restores --yes'
    on kvm-2 'printf "user = \"root\"\ngroup = \"root\"\n" >>/etc/libvirt/qemu.conf; systemctl restart libvirtd'
    install_plain kvm-2 web
    ends kvm-2 1 "$node backup --machine web" 'belongs to group 0' 'tresor setup hypervisor'
    ends kvm-2 1 'tresor doctor' "may not use QEMU's sockets"
    on kvm-2 "tresor setup hypervisor --yes; $node backup --machine web; tresor-*/install.sh --uninstall"
    for host in kvm-1 kvm-2; do ends $host 1 'find /etc /usr -name "*tresor*" | grep .'; done
}

# One command starts the console. Its fingerprint is that of the served certificate, and its link works once.
browser() {
    local link fingerprint
    server=backup-1
    deploy/debian/build.sh "$binary" "$WORK/share"
    boot backup-1
    follow 'With a browser' 2
    link=$(grep -o -m 1 'https://[[:graph:]]*link=[0-9a-f-]*' "$WORK/said")
    fingerprint=$(grep -A 1 'SHA-256 fingerprint is' "$WORK/said" | grep -o '[0-9a-f]\{64\}')
    cat >"$WORK/share/sign-in.py" <<'PYTHON'
import hashlib, http.client, ssl, sys, urllib.parse
link = urllib.parse.urlsplit(sys.argv[1])
console = http.client.HTTPSConnection(link.netloc, context=ssl._create_unverified_context())
console.connect()
assert hashlib.sha256(console.sock.getpeercert(binary_form=True)).hexdigest() == sys.argv[2]
console.request("POST", link.path, link.query, {"Sec-Fetch-Site": "same-origin"})
print(console.getresponse().status)
PYTHON
    ends backup-1 0 "python3 /srv/sign-in.py '$link' $fingerprint" '^303$'
    on backup-1 'systemctl restart tresor-console'
    await 'the console listens again' on backup-1 "python3 /srv/sign-in.py '$link' $fingerprint"
    ends backup-1 0 "python3 /srv/sign-in.py '$link' $fingerprint" '^401$'
    ends backup-1 0 "python3 /srv/sign-in.py \$(tresor cluster sign-in link https://backup-1:7424) $fingerprint" '^303$'
    ends backup-1 1 "journalctl --no-pager | grep ${link##*-}"
}

# The first host dies, with the only admin token and the only address that the console was given.
lost_host() {
    local host
    server=backup-1
    deploy/debian/build.sh "$binary" "$WORK/share"
    boot backup-1 backup-2 backup-3 backup-4 kvm-1
    on backup-1 'ln -sf /usr/share/zoneinfo/Asia/Tokyo /etc/localtime'
    install_plain kvm-1 web
    follow 'The backup server' 5
    follow 'Each hypervisor' 2
    follow 'Protect a VM' 1
    follow 'Check the result' 4
    follow 'More coordinators' 3
    ends kvm-1 2 'tresor status' 'you are not logged in' 'tresor login'
    ends backup-2 2 'runuser -u nobody -- env HOME=/tmp tresor status' 'you are not logged in'
    ends backup-2 0 'seq 4 | xargs --max-procs 4 -I N tresor cluster zone; tresor cluster api-token list | grep -c "root on"' '^1$'
    ends backup-2 0 'tresor cluster status' 'root on backup-2' 'two coordinators'
    on backup-3 "apt-get install --yes /srv/tresor_*.deb; echo '$token' >token
        tresor setup coordinator --join backup-1:7420 --token-file token --yes; tresor setup console --behind-proxy --yes
        tresor cluster join-token create --role worker >token; tresor setup worker --token-file token --store-dir /srv/backup --yes"
    on backup-3 'tresor cluster api-token create --name ann --role admin >/srv/ann'
    await 'the console knows all coordinators' on backup-3 'grep backup-2 /var/lib/tresor-console/clusters/*'

    say 'the first host dies'
    power_off backup-1
    server=backup-2
    signs_in() {
        on backup-3 'python3 -' <<'PYTHON'
import urllib.request as web
form = b"token=" + open("/srv/ann", "rb").read().strip()
class Stay(web.HTTPRedirectHandler):
    def http_error_303(self, *answer): raise SystemExit(0)
web.build_opener(Stay).open(web.Request("http://127.0.0.1:7424/sign-in", form, {"Sec-Fetch-Site": "same-origin"}))
raise SystemExit(1)
PYTHON
    }
    await 'the console works' signs_in
    on backup-3 'systemctl restart tresor-console'
    await 'the console works after a restart' signs_in
    follow 'Replace a dead coordinator' 5
    for host in backup-2 backup-3 backup-4; do ends $host 0 'tresor cluster zone' Asia/Tokyo; done
    on backup-4 'tresor worker remove backup-1 --force --yes; tresor backup --item web; tresor restore web --machine kvm-1:web-2'
    on kvm-1 "qemu-io -c 'read -P 7 0 1M' $images/web-2/vda.qcow2"
    ends backup-4 0 'tresor audit list backup-1' 'root on backup-2.* remove coordinator'
    ends backup-4 0 'tresor status --check'
    for host in backup-2 kvm-1; do ends $host 0 'tresor doctor'; done
}

# A standalone host starts without its NAS and without libvirt. Nobody restarts its service.
late_mount() {
    local pid
    deploy/debian/build.sh "$binary" "$WORK/share"
    boot kvm-1
    install_plain kvm-1 web
    on kvm-1 'dpkg --install /srv/tresor_*.deb; mkdir -p /srv/backup /mnt/nas /var/nas/{backup,other}; printf "/var/nas/%s none bind,nofail\n" "backup /srv/backup" "other /mnt/nas" >>/etc/fstab
        systemctl daemon-reload; systemctl start srv-backup.mount mnt-nas.mount'
    follow 'Standalone mode' 5
    on kvm-1 'tresor setup --restore-dir /mnt/nas/restored --store-dir /mnt/nas/stores --yes; tresor backup --item web'
    ends kvm-1 1 'find /var/lib/tresor /srv/backup ! -user tresor ! -type l | grep .; ls .local/share/tresor/{vaults,node} | grep .'
    ends kvm-1 2 'runuser -u nobody -- env HOME=/tmp tresor status' 'only root'
    ends kvm-1 0 "tresor --cluster '' status" 'this home has no vault'

    say 'a start without the mounts and without libvirt'
    on kvm-1 'systemctl stop tresor-node srv-backup.mount mnt-nas.mount libvirtd{,-ro,-admin}.socket libvirtd.service
        systemctl mask --runtime libvirtd.{socket,service}; mv /var/nas /var/away; systemctl start tresor-node'
    await 'the node answers' on kvm-1 'test -S /run/tresor-node/doctor'
    pid=$(on kvm-1 'systemctl show --value --property MainPID tresor-node')
    ends kvm-1 1 'tresor doctor' 'FAILED +stores .*/srv/backup is not mounted' 'FAILED +restores .*/mnt/nas is not mounted' 'FAILED +libvirt'
    ends kvm-1 1 'tresor setup --yes' 'nothing changes'
    ends kvm-1 1 'tresor vault create other --store file:///srv/backup/other' '/srv/backup is not mounted'
    ends kvm-1 1 'tresor status --check' 'mounted'
    on kvm-1 'tresor policy create often --schedule "every 1m" --yes; tresor item protect web --policy often'
    await 'a backup has failed' on kvm-1 "journalctl --unit tresor-node --grep 'reported the failure'"
    ends kvm-1 1 'find /srv/backup /mnt/nas -mindepth 1 | grep .'

    say 'they come back'
    on kvm-1 'mv /var/away /var/nas; systemctl start srv-backup.mount mnt-nas.mount; systemctl unmask --runtime libvirtd.{socket,service}
        systemctl start libvirtd.socket'
    await 'the schedule has made a point' on kvm-1 'tresor --json point list | grep -o \"point\": | wc -l | grep -v "^[01]$"'
    on kvm-1 "tresor restore web --to /mnt/nas/restored/web.raw; qemu-io -f raw -c 'read -P 7 0 1M' /var/nas/other/restored/web.raw
        tresor vault create other --store file:///mnt/nas/stores/other; tresor --vault other backup /var/nas/other/restored/web.raw"
    ends kvm-1 0 'tresor doctor; systemctl show --value --property MainPID tresor-node' "^$pid$"

    say 'the service lets go of a disk that the host unmounts'
    on kvm-1 'mkdir /mnt/usb; echo "usb /mnt/usb tmpfs mode=755,nofail" >>/etc/fstab; mount /mnt/usb; tresor setup --store-dir /mnt/usb/stores --yes
        umount /mnt/usb'
    await 'the service lacks that mount' on kvm-1 '{ tresor doctor || true; } | grep "/mnt/usb is not mounted"'

    say "root's commands also work while the service is stopped"
    on kvm-1 "systemctl stop tresor-node; virsh destroy web; qemu-io -c 'write -P 9 0 64k' $images/web.qcow2; tresor restore web --in-place"
    on kvm-1 "qemu-io -c 'read -P 7 0 1M' $images/web.qcow2"
}

case ${2:-} in
    server) backup_server ;;
    browser | cluster | upgrade | packages | lost_host | late_mount) "$2" ;;
    *) sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2 ;;
esac
say passed
