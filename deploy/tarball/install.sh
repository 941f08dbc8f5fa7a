#!/usr/bin/env bash
# Installs or upgrades the files beside this script, as the package would. Settings that exist stay. Needs root and systemd.
#
#   ./install.sh [--uninstall]
set -euo pipefail
cd "$(dirname "$0")"

usage() { sed -n '2,4p' install.sh | sed 's/^# \{0,1\}//' >&2; exit 2; }
[ "$(id -u)" = 0 ] || usage
case $* in
    '')
        upgrade=
        [ ! -e /usr/bin/tresor ] || upgrade=upgrade
        find usr etc -type f -printf '%m %p\n' | while read -r mode file; do
            if [[ $file == usr/* || ! -e /$file ]]; then
                # A guard may start at any moment, so the program is never half written.
                install -D -m "$mode" "$file" "/$file.new"
                mv "/$file.new" "/$file"
            fi
        done
        scripts/postinst configure "$upgrade"
        ;;
    --uninstall)
        scripts/prerm remove
        find usr etc -type f | while read -r file; do
            if [[ $file == usr/* ]] || cmp -s "$file" "/$file"; then rm -f "/$file"; fi
        done
        find /etc/tresor /usr/lib/tresor /usr/share/doc/tresor -type d -empty -delete
        scripts/postrm purge
        ;;
    *) usage ;;
esac
