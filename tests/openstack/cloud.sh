#!/usr/bin/env bash
# The inside of `lab.sh`, where it is the command `lab`. Every password is "lab".
#
# The controller `cloud` has Keystone, Glance, Placement, Nova, Neutron, Cinder and Ceph. The compute nodes `node1` and `node2` emulate
# their guests, and have no cloud credentials. The disks of node2's servers are files, too; `lab ephemeral node2 rbd` changes that.
# The projects are shop and hr, and the user `auditor` only reads shop. The account `backup` is Tresor's.
#
#   lab on HOST COMMAND…          runs a command on a host
#   lab start|stop NAME[@HOST]…   controls services; /var/log/lab has their logs
#
# Unlike production, it has no DHCP, router, firewall or AppArmor, and one account for all services.
# The volume type `nfs` uses the real NFS drivers of Cinder and Nova, but their share is a bind mount.
set -euo pipefail
address=198.51.100.1
nodes=(node1 node2)
# The id of the Ceph cluster, and of its libvirt secret.
ceph_id=00000000-0000-4000-8000-00000000ceff
keystone=http://$address:5000/v3

# await WHAT COMMAND…
await() {
    local end=$((SECONDS + 600))
    until "${@:2}" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { echo "timed out: $1" >&2; return 1; }
        sleep 1
    done
}

as() { setpriv --reuid "$1" --regid "$1" --init-groups env "HOME=/var/lib/$1" "${@:2}"; }
listens() { ss -Hltn "sport = $1" | grep -q .; }
has_rows() { [ "$(mariadb -Ne "select count(*) from $2")" -ge "$1" ]; }
has_pools() { [ "$(openstack volume backend pool list -f value | wc -l)" -ge "$1" ]; }

on() {
    if [ "$1" = cloud ]; then
        "${@:2}"
    else
        nsenter -t "$(cat "/run/lab/$1.host")" -m -n -u "${@:2}"
    fi
}

# daemon USER COMMAND…
daemon() {
    on "$host" setsid -f sh -c 'echo $$ >"$0"; exec "$@"' "/run/lab/$service.pid" \
        setpriv --reuid "$1" --regid "$1" --init-groups env -C / "HOME=/var/lib/$1" "${@:2}" >>"/var/log/lab/$service.log" 2>&1 </dev/null
}

# api USER PORT MODULE FUNCTION
api() {
    daemon "$1" uwsgi_python3 --http-socket "$address:$2" --threads 4 --need-app --die-on-term --buffer-size 65535 \
        --add-header 'Connection: close' --eval "import $3 as module; application = module.$4()"
}

start() {
    local service name host
    for service; do
        name=${service%@*} host=cloud
        [[ $service != *@* ]] || host=${service#*@}
        case $name in
        # Nova does not repeat a transaction that snapshot isolation has ended.
        mariadb) daemon mysql mariadbd --innodb-snapshot-isolation=0 --innodb-buffer-pool-size=64M --innodb-flush-log-at-trx-commit=2 --debug-no-sync --skip-name-resolve ;;
        rabbitmq) daemon rabbitmq env RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='+S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none' /usr/lib/rabbitmq/bin/rabbitmq-server ;;
        memcached) daemon memcache memcached -l 127.0.0.1 -t 1 ;;
        ovsdb) daemon root ovsdb-server /etc/openvswitch/lab.db --remote=punix:/run/openvswitch/db.sock --remote=ptcp:6640:127.0.0.1 ;;
        ovs-vswitchd) daemon root ovs-vswitchd ;;
        virtlogd) daemon root virtlogd --pid-file /run/libvirt/virtlogd.pid ;;
        libvirtd) daemon root libvirtd --listen --pid-file /run/libvirt/libvirtd.pid ;;
        ceph-mon | ceph-mgr | ceph-osd) daemon root "$name" -f -i 0 ;;
        keystone) api root 5000 keystone.server.wsgi initialize_public_application ;;
        placement) api placement 8778 placement.wsgi init_application ;;
        nova-api) api nova 8774 nova.api.openstack.compute.wsgi init_application ;;
        cinder-api) api cinder 8776 cinder.wsgi.wsgi initialize_application ;;
        nova-compute) daemon nova "$name" --config-file /etc/nova/compute.conf --config-file /var/lib/nova/host.conf ;;
        neutron-*) daemon root "$name" --config-file /etc/neutron/neutron.conf ;;
        *) daemon "${name%%-*}" "$name" ;;
        esac
    done
}

stop() {
    local service pid
    for service; do
        pid=$(cat "/run/lab/$service.pid")
        kill -KILL -- "-$pid" 2>/dev/null || true
        await "the end of $service" test ! -e "/proc/$pid"
    done
}

section() {
    echo "[$1]"
    printf '%s\n' "${@:2}"
}
account() { section "$@" auth_type=password "auth_url=$keystone" username=admin password=lab project_name=admin {user,project}_domain_id=default region_name=lab; }
database() { section "$1" "connection=mysql+pymysql://lab:lab@127.0.0.1/$2"; }

# settings SERVICE DEFAULTS…
settings() {
    section DEFAULT "transport_url=rabbit://guest:guest@$address/" "my_ip=$address" "state_path=/var/lib/$1" use_stderr=true \
        rpc_response_timeout=300 report_interval=60 service_down_time=600 "${@:2}"
    section oslo_concurrency "lock_path=/var/lib/$1/lock"
    section oslo_messaging_rabbit heartbeat_timeout_threshold=0
    account keystone_authtoken "www_authenticate_uri=$keystone" memcached_servers=127.0.0.1:11211 token_cache_time=3600 service_token_roles_required=true
    account service_user send_service_user_token=true
    database database "$1"
}

configure_services() {
    {
        database database keystone
        section DEFAULT use_stderr=true
        section identity password_hash_rounds=4
        section token expiration=14400
        section cache enabled=true backend=dogpile.cache.memcached
    } >/etc/keystone/keystone.conf
    {
        settings placement
        database placement_database placement
    } >/etc/placement/placement.conf
    {
        settings glance "bind_host=$address" workers=0 enabled_backends=file:file
        section glance_store default_backend=file
        section file filesystem_store_datadir=/var/lib/glance/images
        section paste_deploy flavor=keystone
    } >/etc/glance/glance-api.conf
    {
        settings nova enabled_apis=osapi_compute compute_driver=libvirt.LibvirtDriver allow_resize_to_same_host=true \
            initial_cpu_allocation_ratio=16 initial_disk_allocation_ratio=8 default_ephemeral_format=ext4 shutdown_timeout=20
        database api_database nova_api
        account placement
        account neutron
        account cinder
        section libvirt virt_type=qemu cpu_mode=none rbd_user=cinder "rbd_secret_uuid=$ceph_id" images_rbd_pool=vms images_rbd_ceph_conf=/etc/ceph/ceph.conf
        section compute live_migration_wait_for_vif_plug=false
        section quota instances=50 cores=50
        section conductor workers=1
        section scheduler workers=1
        section vnc enabled=false
        section notifications notification_format=unversioned
    } >/etc/nova/nova.conf
    grep -v '^connection=' /etc/nova/nova.conf >/etc/nova/compute.conf
    {
        settings neutron "bind_host=$address" core_plugin=ml2 service_plugins= api_workers=1 rpc_workers=1 rpc_state_report_workers=0 \
            dhcp_agent_notification=false agent_down_time=600
        account nova
        section ml2 type_drivers=local tenant_network_types=local mechanism_drivers=openvswitch extension_drivers=port_security
        section ovs datapath_type=netdev
        section securitygroup firewall_driver=noop
        section agent root_helper=env report_interval=60
    } >/etc/neutron/neutron.conf
    {
        settings cinder enabled_backends=ceph,nfs quota_volumes=50 backup_driver=cinder.backup.drivers.s3.S3BackupDriver \
            "backup_s3_endpoint_url=http://$address:9000" backup_s3_store_access_key=laboratory backup_s3_store_secret_key=laboratory
        account nova
        section ceph volume_driver=cinder.volume.drivers.rbd.RBDDriver rbd_pool=volumes rbd_user=cinder rbd_ceph_conf=/etc/ceph/ceph.conf \
            "rbd_secret_uuid=$ceph_id" enable_deferred_deletion=false volume_backend_name=ceph
        section nfs volume_driver=cinder.volume.drivers.nfs.NfsDriver volume_backend_name=nfs nas_host=cloud nas_share_path=/exports \
            nas_secure_file_operations=false nas_secure_file_permissions=false
    } >/etc/cinder/cinder.conf
    {
        section global "fsid=$ceph_id" "mon_host=$address" admin_socket= log_file= paxos_propose_interval=0.05 \
            osd_pool_default_size=1 osd_pool_default_pg_autoscale_mode=off osd_crush_chooseleaf_type=0 mon_data_avail_crit=1
        section osd "public_addr=$address" bluestore_block_create=true bluestore_block_size=34359738368 osd_memory_target=939524096 \
            osd_op_num_shards=1 osd_op_queue=wpq
    } >/etc/ceph/ceph.conf
}

configure() {
    local login name
    printf '%s\n' '127.0.0.1 localhost' "$address cloud" '198.51.100.2 node1' '198.51.100.3 node2' >/etc/hosts
    : >/etc/resolv.conf
    printf '%032x\n' 1 >/etc/machine-id
    mkdir -p /etc/{keystone,openstack,tresor}
    usermod -aG libvirt nova
    useradd --system --home-dir /var/lib/tresor --groups libvirt,libvirt-qemu tresor
    printf '%s\n' 'security_driver = "none"' 'cgroup_controllers = []' 'namespaces = []' 'remember_owner = 0' >/etc/libvirt/qemu.conf
    printf '%s\n' 'unix_sock_group = "libvirt"' 'unix_sock_rw_perms = "0770"' 'auth_unix_rw = "none"' \
        'listen_tls = 0' 'listen_tcp = 1' 'auth_tcp = "none"' 'host_uuid_source = "machine-id"' >/etc/libvirt/libvirtd.conf
    echo 'loopback_users = none' >/etc/rabbitmq/rabbitmq.conf
    configure_services
    {
        echo clouds:
        for login in admin:admin backup:admin shop:shop hr:hr auditor:shop; do
            echo "  ${login%:*}: {auth: {auth_url: '$keystone', username: ${login%:*}, password: lab, project_name: ${login#*:}," \
                "user_domain_id: default, project_domain_id: default}}"
        done
    } >/etc/openstack/clouds.yaml
    # The services' own packages would add these starters and this filter, with units and questions.
    for name in glance-api nova-{conductor,scheduler,compute} cinder-{scheduler,volume,backup}; do
        printf '#!/usr/bin/python3\nfrom %s import main\nmain()\n' "${name/-/.cmd.}" >"/usr/local/bin/$name"
        chmod +x "/usr/local/bin/$name"
    done
    section Filters 'privsep: CommandFilter, privsep-helper, root' >/etc/nova/rootwrap.d/lab.filters
    mkdir -p /exports /etc/cinder/rootwrap.d
    mount -t tmpfs -o size=8g exports /exports
    # shellcheck disable=SC2016
    printf '#!/bin/sh\n[ $# = 0 ] || mount --bind "${1#*:}" "$2"\n' >/usr/sbin/mount.nfs
    chmod +x /usr/sbin/mount.nfs
    ovsdb-tool create /etc/openvswitch/lab.db
}

# Runs in the new namespaces of a compute node, and gives it its own files.
become_node() {
    local folder own=/var/lib/lab/$1
    hostname "$1"
    ip link set lo up
    mount -t sysfs -o ro sys /sys
    for folder in /{etc,run,var/lib,var/log,var/cache}/libvirt /{etc,run}/openvswitch /var/lib/nova /etc/tresor; do
        mkdir -p "$folder" "$own$(dirname "$folder")"
        cp -a "$folder" "$own$folder"
        mount --bind "$own$folder" "$folder"
    done
    mount -t tmpfs none /etc/openstack
    printf '%032x\n' "$2" >"$own/machine-id"
    mount --bind "$own/machine-id" /etc/machine-id
    # As under systemd, Nova's later mounts reach the worker.
    mount --make-rshared /
    section DEFAULT "my_ip=198.51.100.$2" >/var/lib/nova/host.conf
    echo $$ >"/run/lab/$1.host"
    exec sleep infinity
}

make_network() {
    local node number=2
    ip link add lan type bridge
    ip address add $address/24 dev lan
    ip link set lan up
    for node in "${nodes[@]}"; do
        setsid -f unshare --mount --net --uts lab become_node "$node" $number
        await "$node" test -s "/run/lab/$node.host"
        ip link add "$node" type veth peer name eth0 netns "$(cat "/run/lab/$node.host")"
        ip link set "$node" master lan up
        on "$node" ip address add "198.51.100.$number/24" dev eth0
        on "$node" ip link set eth0 up
        number=$((number + 1))
    done
}

make_monitor() {
    local keys=/etc/ceph/ceph.client.admin.keyring
    ceph-authtool -C $keys -g -n mon. --cap mon 'allow *'
    ceph-authtool $keys -g -n client.admin --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
    monmaptool --create --clobber --fsid $ceph_id --addv 0 "[v2:$address:3300,v1:$address:6789]" /run/monmap
    ceph-mon --mkfs -i 0 --monmap /run/monmap --keyring $keys
}

make_osd() {
    mkdir -p /var/lib/ceph/osd/ceph-0
    ceph osd new $ceph_id
    ceph auth get-or-create osd.0 mon 'allow profile osd' mgr 'allow profile osd' osd 'allow *' >/var/lib/ceph/osd/ceph-0/keyring
    ceph-osd -i 0 --mkfs --osd-uuid $ceph_id
    # Nova asks the manager for the size of its pool.
    mkdir -p /var/lib/ceph/mgr/ceph-0
    ceph auth get-or-create mgr.0 mon 'allow profile mgr' osd 'allow *' >/var/lib/ceph/mgr/ceph-0/keyring
}

make_pools() {
    local pool node
    for pool in volumes vms; do
        ceph osd pool create $pool 8
        rbd pool init $pool
    done
    ceph auth get-or-create client.cinder mon 'profile rbd' osd 'profile rbd' >/etc/ceph/ceph.client.cinder.keyring
    ceph auth get-or-create client.tresor mon 'allow r' osd 'profile rbd' >/etc/ceph/ceph.client.tresor.keyring
    echo "<secret><uuid>$ceph_id</uuid><usage type='ceph'><name>cinder</name></usage></secret>" >/run/lab/secret.xml
    ceph auth get-key client.cinder >/run/lab/key
    for node in "${nodes[@]}"; do
        await libvirt on "$node" virsh list
        on "$node" virsh secret-define /run/lab/secret.xml
        on "$node" virsh secret-set-value $ceph_id --file /run/lab/key
        await 'Open vSwitch' on "$node" ovs-vsctl --no-wait init
    done
}

make_databases() {
    local name
    await MariaDB mariadb -e 'select 1'
    for name in keystone placement glance nova nova_api nova_cell0 neutron cinder; do
        mariadb -e "create database $name character set utf8 collate utf8_general_ci; grant all on $name.* to lab@127.0.0.1 identified by 'lab'"
    done
    as placement placement-manage db sync
    as glance glance-manage db_sync
    as nova nova-manage api_db sync
    as nova nova-manage cell_v2 map_cell0
    as nova nova-manage cell_v2 create_cell --name cell1
    as nova nova-manage db sync
    neutron-db-manage --config-file /etc/neutron/neutron.conf upgrade heads
    as cinder cinder-manage db sync
}

make_keystone() {
    local name
    keystone-manage db_sync
    for name in fernet credential; do
        install -d -m 700 "/etc/keystone/$name-keys"
        head -c 32 /dev/urandom | basenc --base64url -w 0 >"/etc/keystone/$name-keys/0"
    done
    keystone-manage bootstrap --bootstrap-password lab --bootstrap-region-id lab --bootstrap-{public,internal}-url=$keystone
}

make_catalogue() {
    await Keystone curl -fs $keystone
    python3 - $address <<'PYTHON'
import openstack, sys
cloud = openstack.connect()
identity = cloud.identity
for kind, name, place in [("image", "glance", "9292"), ("placement", "placement", "8778"), ("compute", "nova", "8774/v2.1"),
                          ("network", "neutron", "9696"), ("volumev3", "cinderv3", "8776/v3")]:
    service = identity.create_service(type=kind, name=name)
    for interface in "public", "internal":
        identity.create_endpoint(service_id=service.id, interface=interface, region_id="lab", url=f"http://{sys.argv[1]}:{place}")
identity.assign_project_role_to_user(cloud.current_project_id, cloud.current_user_id, identity.find_role("service"))
projects = {name: identity.create_project(name=name, domain_id="default") for name in ("shop", "hr")}
users = {name: identity.create_user(name=name, password="lab", domain_id="default") for name in ("shop", "hr", "auditor", "backup")}
for user, project, role in ("shop", "shop", "member"), ("hr", "hr", "member"), ("auditor", "shop", "reader"):
    identity.assign_project_role_to_user(projects[project], users[user], identity.find_role(role))
PYTHON
}

make_examples() {
    as nova nova-manage cell_v2 discover_hosts
    python3 - <<'PYTHON'
import openstack, random
cloud = openstack.connect()
cloud.compute.create_flavor(name="tiny", ram=64, vcpus=1, disk=1)
cloud.compute.create_flavor(name="small", ram=96, vcpus=1, disk=2)
cloud.compute.create_flavor(name="roomy", ram=64, vcpus=1, disk=1, ephemeral=1, swap=8)
cloud.block_storage.update_type_extra_specs(cloud.block_storage.find_type("__DEFAULT__"), volume_backend_name="ceph")
cloud.block_storage.create_type(name="shared", extra_specs={"volume_backend_name": "ceph", "multiattach": "<is> True"})
cloud.block_storage.create_type(name="nfs", extra_specs={"volume_backend_name": "nfs"})
for name, addresses in ("lan", "192.0.2.0/24"), ("other", "203.0.113.0/24"):
    network = cloud.network.create_network(name=name, is_shared=True)
    cloud.network.create_subnet(network_id=network.id, cidr=addresses, ip_version=4, is_dhcp_enabled=False)
# One boot sector. It idles, ejects each PCI device that the host asks for, and powers off at the ACPI button.
code = bytes.fromhex("fb ba0206 b80001 ef"             # sti; enable the button
                     "f4 ba10ae 6631c0 66ef"           # 1: hlt; select bus 0
                     "b204 66ed b208 66ef"             # read the slots to remove, and eject them
                     "ba0006 ed f6c401 74e6"           # no button: jump to 1
                     "b204 b80020 ef f4")              # power off
partition = bytes.fromhex("80 000200 83 000000 00080000 00080000")
disk = (code.ljust(446, b"\0") + partition.ljust(64, b"\0") + b"\x55\xaa").ljust(1 << 20, b"\0") + random.Random(1).randbytes(1 << 20)
cloud.image.create_image("idle", data=disk, disk_format="raw", container_format="bare", visibility="public")
PYTHON
}

restart_compute() {
    local since
    stop "nova-compute@$1"
    since=$(date -u '+%F %T')
    start "nova-compute@$1"
    await nova-compute has_rows 1 "nova.services where host = '$1' and last_seen_up >= '$since'"
}

# ephemeral NODE TYPE: where the node keeps the disks of its new servers.
ephemeral() {
    section libvirt "images_type=$2" >>"/var/lib/lab/$1/var/lib/nova/host.conf"
    restart_compute "$1"
}

step() {
    echo "$SECONDS s: $*"
    "$@" >>/var/log/lab/setup.log 2>&1 3>&-
}

boot() {
    local port
    cd /
    mkdir -p /var/{lib,log}/lab /run/{openvswitch,ceph}
    install -d -o mysql /run/mysqld
    exec 3>&2
    trap '[ $? = 0 ] || tail /var/log/lab/setup.log >&3' EXIT
    step configure
    step make_network
    step make_monitor
    step start mariadb rabbitmq memcached ceph-mon {ovsdb,ovs-vswitchd,virtlogd,libvirtd}@node{1,2}
    step make_osd
    step start ceph-osd ceph-mgr
    step make_pools
    step make_databases
    step make_keystone
    step start keystone
    step make_catalogue
    await RabbitMQ listens 5672
    step start placement glance-api nova-{api,conductor,scheduler} neutron-server cinder-{api,scheduler,volume} \
        {nova-compute,neutron-openvswitch-agent}@node{1,2}
    for port in 8778 9292 8774 9696 8776; do
        await "the API on port $port" curl -fs "http://$address:$port"
    done
    await Placement has_rows 6 placement.inventories
    # At its very first start, nova-compute connects to libvirt too early to get its events.
    step restart_compute node1 &
    step restart_compute node2
    wait $!
    await "Neutron's agents" has_rows 2 neutron.agents
    # A scheduler that starts after the back ends knows them only from their next report, a minute later.
    await "Cinder's back ends" has_pools 2
    step make_examples
    echo "$SECONDS s: the cloud is up"
}

[ -d /run/lab ] || { echo "this works only inside the lab" >&2; exit 2; }
case ${1:-} in
boot | on | start | stop | ephemeral | restart_compute | become_node) "$@" ;;
*)
    sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
