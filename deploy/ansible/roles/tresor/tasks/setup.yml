---
# This runs `tresor setup` for tresor_role, which is coordinator or worker. That command ends with `tresor doctor`, so a faulty host fails the play.
- name: Look for a membership
  ansible.builtin.stat:
    path: "/var/lib/tresor/{{ tresor_role }}/identity"
  register: tresor_membership

# The first coordinator makes a token for this host alone.
- name: Make a token
  ansible.builtin.command:
    argv:
      - tresor
      - --home=/var/lib/tresor
      - --cluster=ansible
      - --json
      - cluster
      - join-token
      - create
      - "--role={{ tresor_role }}"
      - --uses=1
      - "--valid={{ tresor_token_valid }}"
  delegate_to: "{{ groups[tresor_coordinators_group] | first }}"
  become: true
  become_user: tresor
  register: tresor_token
  no_log: true
  changed_when: true
  when: not tresor_membership.stat.exists

- name: Run the setup
  ansible.builtin.command:
    argv: >-
      {{ ['tresor', '--json', 'setup', '--yes', '--only', '--token-file=-', '--name=' ~ inventory_hostname, '--join=' ~ tresor_coordinator_addresses]
      + tresor_setup_arguments }}
    stdin: "{{ '' if tresor_membership.stat.exists else (tresor_token.stdout | from_json).token }}\n"
  vars:
    tresor_coordinator_addresses: >-
      {%- for host in groups[tresor_coordinators_group] -%}
      {{ hostvars[host].tresor_address | default(hostvars[host].ansible_host | default(host)) }}:{{ tresor_port }}{{ '' if loop.last else ',' }}
      {%- endfor -%}
  register: tresor_setup
  changed_when: "'\"changed\":true' in tresor_setup.stdout"
  # The input has the token, so the next task shows the failure.
  no_log: true
  failed_when: false

- name: Report a failed setup
  ansible.builtin.fail:
    msg: "{{ tresor_setup.stdout or tresor_setup.stderr or tresor_setup.msg }}"
  when: tresor_setup.rc != 0
