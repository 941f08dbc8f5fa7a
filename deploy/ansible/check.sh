#!/usr/bin/env bash
# Runs site.yml and upgrade.yml against four containers with systemd. Only ssh is a stand-in, which enters them.
#
#   deploy/ansible/check.sh PACKAGE
#
# Needs root and ansible-playbook.
set -euo pipefail

[ $# = 1 ] || { sed -n '2,6p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../scripts/machines/systemd-hosts.sh"
work=$WORK hosts=(c1 c2 c3 w1)
fail() {
    echo "check: $*" >&2
    tail -n 40 "$work/play" >&2
    exit 1
}

cp "$1" "$work/share/tresor.deb"
boot "${hosts[@]}"
for host in "${hosts[@]}"; do on "$host" 'dpkg -i /srv/tresor.deb' >"$work/play" 2>&1 || fail 'the package cannot be installed'; done

cat >"$work/ssh" <<EOF
#!/bin/bash
$(declare -f control_groups on)
on "\${@: -2:1}" "\${@: -1}"
EOF
chmod 755 "$work/ssh"
cat >"$work/inventory.yml" <<EOF
all:
  vars:
    ansible_user: root
    ansible_ssh_executable: $work/ssh
    ansible_ssh_transfer_method: piped
    ansible_python_interpreter: /usr/bin/python3
    tresor_ready_seconds: 60
  children:
    tresor_coordinators: {hosts: {c1: {}, c2: {}, c3: {}}}
    tresor_workers: {hosts: {w1: {tresor_hypervisor: true}}}
EOF

play() {
    (cd "$here" && ANSIBLE_PIPELINING=1 ANSIBLE_GATHERING=explicit ansible-playbook -i "$work/inventory.yml" --skip-tags packages "$@") >"$work/play" 2>&1
}
login='--home=/var/lib/tresor --cluster=ansible --json'
tresor() { on c1 "su -s /bin/sh tresor -c '/usr/bin/tresor $login $*'"; }
processes() { for host in "$@"; do on "$host" 'systemctl show --value -p InvocationID tresor-coordinator tresor-worker' | grep .; done; }
# After an election or a stall, a leader needs a moment to hear of the others.
three_are_reachable() {
    for _ in {1..30}; do
        [ "$(tresor coordinator list | grep -o '"reachable":true' | wc -l)" != 3 ] || return 0
        sleep 1
    done
    return 1
}

play site.yml || fail 'site.yml fails'
three_are_reachable || fail 'there are no three coordinators'
tresor worker list | grep -q '"worker":"w1"' || fail 'there is no worker'
good=$(tresor cluster api-token list | grep -o '"name":"[^"]*","[^}]*"revoked":false' | cut -d '"' -f 4)
[ "$good" = ansible ] || fail "others than Ansible have tokens: $good"
[ ! -e "$work/c1/root/var/lib/tresor/founding.token" ] || fail "the first administrator's token was left"
on w1 'tresor doctor' | grep -q 'ok .*libvirt lists' || fail 'the worker does not use libvirt'
before=$(processes w1)
play site.yml --limit w1 && grep -q 'changed=0' "$work/play" || fail 'a second run changes the worker'
play site.yml --limit w1 -e tresor_log=warn && [ "$(processes w1)" != "$before" ] || fail 'changed settings restart no worker'

# A version with which no coordinator comes up.
before=$(processes c2 c3 w1)
for host in "${hosts[@]}"; do
    root=$work/$host/root
    cp "$root/usr/bin/tresor" "$root/usr/bin/tresor.good"
    printf '#!/bin/sh\n[ "$2" != start ] || exit 1\nexec /usr/bin/tresor.good "$@"\n' >"$root/usr/bin/tresor.new"
    chmod 755 "$root/usr/bin/tresor.new"
    mv "$root/usr/bin/tresor.new" "$root/usr/bin/tresor"
done
for time in first second; do
    ! play upgrade.yml -e tresor_ready_seconds=6 || fail "an upgrade to what does not run succeeds, the $time time"
    [ "$(processes c2 c3 w1)" = "$before" ] || fail "the $time upgrade took the majority away"
done
# And one that runs.
before=$(processes "${hosts[@]}")
for host in "${hosts[@]}"; do mv "$work/$host/root/usr/bin/tresor.good" "$work/$host/root/usr/bin/tresor"; done
play upgrade.yml || fail 'upgrade.yml fails'
after=$(processes "${hosts[@]}")
[ -z "$(comm -12 <(sort <<<"$before") <(sort <<<"$after"))" ] || fail 'a process of the former version still runs'
three_are_reachable || fail 'a coordinator is missing after the upgrade'
echo "set up, kept from a version that does not run, upgraded"
