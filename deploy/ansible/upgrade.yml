---
# This playbook installs a newer version on every host, while the cluster goes on answering. It restarts the coordinators one after the other.
# A leader first hands over the lead. Then it restarts the workers. The cluster tries stopped jobs again, and they use what was stored before.
#
#   ansible-playbook -i inventory/example.yml upgrade.yml -e tresor_package=tresor_0.3.0-1_amd64.deb
- name: Coordinators
  hosts: tresor_coordinators
  become: true
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Install
      ansible.builtin.import_role:
        name: tresor
        tasks_from: install

    - name: Compare
      ansible.builtin.import_role:
        name: tresor
        tasks_from: outdated
      vars:
        tresor_unit: tresor-coordinator

    # If another coordinator is away, the cluster might not answer without this one. This can also happen after an interrupted run.
    - name: Wait until all others are there
      ansible.builtin.command:
        argv: [tresor, --home=/var/lib/tresor, --cluster=ansible, --json, coordinator, list]
      delegate_to: "{{ groups['tresor_coordinators'] | first }}"
      become: true
      become_user: tresor
      register: tresor_members
      changed_when: false
      until: >-
        tresor_members.rc == 0 and (tresor_members.stdout | from_json).coordinators
        | rejectattr('coordinator', 'equalto', inventory_hostname) | rejectattr('reachable') | list | length == 0
      retries: "{{ (tresor_ready_seconds | int / 2) | int }}"
      delay: 2

    - name: Hand over the lead
      ansible.builtin.command:
        argv: [tresor, --home=/var/lib/tresor, --cluster=ansible, coordinator, transfer]
      delegate_to: "{{ groups['tresor_coordinators'] | first }}"
      become: true
      become_user: tresor
      changed_when: true
      vars:
        tresor_all: "{{ (tresor_members.stdout | from_json).coordinators }}"
        tresor_leaders: "{{ tresor_all | selectattr('leader') | map(attribute='coordinator') }}"
      when: tresor_outdated and tresor_all | length > 1 and inventory_hostname in tresor_leaders

    - name: Restart
      ansible.builtin.systemd_service:
        name: tresor-coordinator
        state: "{{ tresor_outdated | ternary('restarted', 'started') }}"
        daemon_reload: true

    # An earlier run may have restarted it, so always wait.
    - name: Wait for it
      ansible.builtin.import_role:
        name: tresor
        tasks_from: ready
      vars:
        tresor_pages: "{{ tresor_coordinator_http }}"

- name: Workers
  hosts: tresor_workers
  become: true
  # This share of the workers restarts at a time. Each worker has its share of the index back seconds after its restart.
  serial: "{{ tresor_serial | default('10%') }}"
  max_fail_percentage: 0
  tasks:
    - name: Install
      ansible.builtin.import_role:
        name: tresor
        tasks_from: install

    - name: Compare
      ansible.builtin.import_role:
        name: tresor
        tasks_from: outdated
      vars:
        tresor_unit: tresor-worker

    - name: Restart the worker
      when: tresor_outdated
      block:
        # This happens only if tresor_drain_seconds is not 0. The worker finishes its jobs, and other workers take over its share of the index.
        - name: Give it no new jobs
          ansible.builtin.command:
            argv: [tresor, --home=/var/lib/tresor, --cluster=ansible, worker, drain, "{{ inventory_hostname }}"]
          delegate_to: "{{ groups['tresor_coordinators'] | first }}"
          become: true
          become_user: tresor
          changed_when: true
          when: tresor_drain_seconds | int > 0

        - name: Wait for what it does
          ansible.builtin.command:
            argv: [tresor, --home=/var/lib/tresor, --cluster=ansible, --json, worker, show, "{{ inventory_hostname }}"]
          delegate_to: "{{ groups['tresor_coordinators'] | first }}"
          become: true
          become_user: tresor
          register: tresor_worker
          changed_when: false
          until: (tresor_worker.stdout | from_json).running == 0
          retries: "{{ (tresor_drain_seconds | int / 10) | int }}"
          delay: 10
          when: tresor_drain_seconds | int > 0

        - name: Restart
          ansible.builtin.systemd_service:
            name: tresor-worker
            state: restarted
            daemon_reload: true

      always:
        - name: Give it work again
          ansible.builtin.command:
            argv: [tresor, --home=/var/lib/tresor, --cluster=ansible, worker, undrain, "{{ inventory_hostname }}"]
          delegate_to: "{{ groups['tresor_coordinators'] | first }}"
          become: true
          become_user: tresor
          changed_when: true
          when: tresor_drain_seconds | int > 0

    # If workers do not start with the new version, the upgrade stops before it reaches all of them.
    - name: Start the worker
      ansible.builtin.systemd_service:
        name: tresor-worker
        state: started
        daemon_reload: true

    - name: Wait for it
      ansible.builtin.import_role:
        name: tresor
        tasks_from: ready
      vars:
        tresor_pages: "{{ tresor_worker_http }}"
