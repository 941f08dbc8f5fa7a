---
# This playbook installs a whole cluster. You can run it as often as you like: a service restarts only if its settings have changed.
#
#   ansible-playbook -i inventory/example.yml site.yml -e tresor_package=tresor_0.3.0-1_amd64.deb
#
# A cluster changes one coordinator at a time. So they join one after the other, and the first one founds the cluster.
- name: Coordinators
  hosts: tresor_coordinators
  become: true
  serial: 1
  any_errors_fatal: true
  roles:
    - role: tresor
      tresor_workers_group: none

# Changed settings restart a worker. So one host tries them first, and a failure stops the play.
- name: Workers
  hosts: tresor_workers
  become: true
  serial: [1, "{{ tresor_serial | default('10%') }}"]
  max_fail_percentage: 0
  roles:
    - role: tresor
