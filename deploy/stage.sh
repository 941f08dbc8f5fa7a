#!/usr/bin/env bash
# Puts the files that all packages share below a directory: the program, its manual, units and settings.
#
#   deploy/stage.sh BINARY ROOT
set -euo pipefail

[ $# = 2 ] || { sed -n '2,4p' "$0" | sed 's/^# \{0,1\}//' >&2; exit 2; }
binary=$(realpath "$1") root=$(realpath -m "$2")
deploy=$(cd "$(dirname "$0")" && pwd)
cd "$deploy/.."
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

put() { # mode source target
    install -D -m "$1" "$2" "$root/$3"
}
packed() { # target, of standard input
    mkdir -p "$(dirname "$root/$1")"
    gzip -9n >"$root/$1"
    chmod 644 "$root/$1"
}

deploy/install-program.sh "$binary" "$root/usr/bin/tresor"

"$binary" man "$stage/man"
for page in "$stage"/man/*.1; do
    name=${page##*/}
    packed "usr/share/man/man1/$name.gz" <"$page"
done
mkdir -p "$stage/completion"
for shell in bash zsh fish; do "$binary" completion "$shell" >"$stage/completion/$shell"; done
put 644 "$stage/completion/bash" usr/share/bash-completion/completions/tresor
put 644 "$stage/completion/zsh" usr/share/zsh/vendor-completions/_tresor
put 644 "$stage/completion/fish" usr/share/fish/vendor_completions.d/tresor.fish

for unit in coordinator worker node console; do
    put 644 "$deploy/systemd/tresor-$unit.service" "usr/lib/systemd/system/tresor-$unit.service"
    put 640 "$deploy/etc/$unit.env" "etc/tresor/$unit.env"
done
for unit in tresor-{guard,serve,lab}{.socket,@.service}; do
    put 644 "$deploy/systemd/$unit" "usr/lib/systemd/system/$unit"
done
put 640 "$deploy/etc/config.toml" etc/tresor/config.toml
# The hooks of items, drills and recovery plans. Only root may write here.
put 755 "$deploy/hooks/dns-update" etc/tresor/hooks/dns-update
put 644 "$deploy/hooks/dns-update.conf" etc/tresor/hooks/dns-update.conf
for manager in "$deploy"/key-managers/*; do put 755 "$manager" "etc/tresor/key-managers/${manager##*/}"; done
for provider in example hyperv openstack; do put 755 "$deploy/providers/$provider" "usr/lib/tresor/providers/$provider"; done
put 644 "$deploy/providers/hyperv.ps1" usr/lib/tresor/providers/hyperv.ps1
for module in "$deploy"/providers/tresor_openstack/*.py; do put 644 "$module" "usr/lib/tresor/providers/tresor_openstack/${module##*/}"; done
for rules in tresor-lab libvirt-qemu; do put 644 "$deploy/apparmor/$rules" "usr/lib/tresor/apparmor/$rules"; done
put 644 "$deploy/selinux/tresor.cil" usr/lib/tresor/selinux/tresor.cil
put 644 "$deploy/systemd/tresor.sysusers" usr/lib/sysusers.d/tresor.conf
put 644 "$deploy/systemd/tresor.tmpfiles" usr/lib/tmpfiles.d/tresor.conf
for example in "$deploy"/systemd/examples/*; do
    put 644 "$example" "usr/share/doc/tresor/examples/$(basename "$example")"
done
put 644 "$deploy/libvirt/tresor" usr/share/doc/tresor/examples/libvirt-hook
# Pages, alerts, dashboards and units lie as in a clone, because they name each other by their paths there.
find README.md CHANGELOG.md ARCHITECTURE.md CONTRIBUTING.md SECURITY.md LICENSE docs deploy/README.md deploy/{prometheus,grafana,systemd,providers/example,proxmox/PVE} -type f | sort | while read -r file; do
    put 644 "$file" "usr/share/doc/tresor/$file"
done

chmod -R u+rwX,go+rX,go-w "$root"
chmod 640 "$root"/etc/tresor/*.*
