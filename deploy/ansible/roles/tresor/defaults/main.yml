---
# The path of the Debian package on the machine that runs Ansible. `make deb` makes the package.
tresor_package: ""
# The name that people see for the cluster.
tresor_cluster: prod

# These groups of the inventory have the coordinators and the workers. The first coordinator founds the cluster.
tresor_coordinators_group: tresor_coordinators
tresor_workers_group: tresor_workers

# Other hosts reach this host at this address and port.
tresor_address: "{{ ansible_host | default(inventory_hostname) }}"
tresor_port: 7420

tresor_log: info
# The processes serve /metrics and /readyz at these addresses, on the host itself.
tresor_coordinator_http: 127.0.0.1:7421
tresor_worker_http: 127.0.0.1:7423
tresor_coordinator_options: "--listen 0.0.0.0:{{ tresor_port }} --http {{ tresor_coordinator_http }}"
tresor_worker_options: "--permits 1 --metrics-address {{ tresor_worker_http }}"

# The content of /etc/tresor/config.toml, which says how to reach the stores. It names secrets as files: tresor_secrets makes them.
tresor_config: ""
# Ansible writes these files to /etc/tresor. Only the services can read them. Keep the values in Ansible Vault.
tresor_secrets: {}
# Whether workers back up, restore and drill the VMs of their host's libvirt. The play fails unless libvirt answers them.
tresor_hypervisor: false
# More options of `tresor setup` for workers, such as [--store-dir=/srv/backup, --libvirt-hook].
tresor_setup_options: []
# Drop-ins for tresor-worker.service, by file name. There are examples in /usr/share/doc/tresor/examples.
tresor_worker_dropins: {}

# A join token is valid for this time. Each token is for one machine, which uses it at once.
tresor_token_valid: 30m
# A coordinator or worker may take this many seconds until it is ready.
tresor_ready_seconds: 120
# With 0, an upgrade restarts a worker at once, and the cluster tries its stopped jobs again. With another number, the upgrade drains the worker
# first and waits this many seconds for its jobs. Meanwhile other workers take over its share of the index.
tresor_drain_seconds: 0
