---
- name: Write the coordinator's options
  ansible.builtin.template:
    src: coordinator.env.j2
    dest: /etc/tresor/coordinator.env
    owner: root
    group: tresor
    mode: "0640"

- name: Set the coordinator up
  ansible.builtin.import_tasks: setup.yml
  vars:
    tresor_role: coordinator
    tresor_setup_arguments: [coordinator, "--address={{ tresor_address }}:{{ tresor_port }}"]

- name: Wait for it
  ansible.builtin.import_tasks: ready.yml
  vars:
    tresor_pages: "{{ tresor_coordinator_http }}"

- name: Have a login on the first coordinator
  when: inventory_hostname == groups[tresor_coordinators_group] | first
  become: true
  become_user: tresor
  block:
    - name: Look for the first administrator's token
      ansible.builtin.stat:
        path: /var/lib/tresor/founding.token
      register: tresor_founding

    - name: Log in with a token of Ansible's own
      ansible.builtin.include_tasks: login.yml
      when: tresor_founding.stat.exists
