---
- name: Write the worker's options
  ansible.builtin.template:
    src: worker.env.j2
    dest: /etc/tresor/worker.env
    owner: root
    group: tresor
    mode: "0640"

- name: Install the tools of drills
  ansible.builtin.apt:
    name: [dnsmasq-base, iproute2]
  when: tresor_hypervisor | bool
  tags: [packages]

- name: Set the worker up
  ansible.builtin.import_tasks: setup.yml
  vars:
    tresor_role: worker
    tresor_setup_arguments: "{{ ['hypervisor' if tresor_hypervisor | bool else 'worker'] + tresor_setup_options }}"
