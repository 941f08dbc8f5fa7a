#!/usr/bin/env bash
# Runs the hook dns-update as a worker does, against a BIND of its own on loopback.
#
#   deploy/hooks/check.sh
#
# Ends with 77 where BIND or its clients are missing.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
PATH=$PATH:/usr/sbin
for tool in named tsig-keygen nsupdate dig python3; do
    command -v "$tool" >/dev/null || { echo "no $tool" && exit 77; }
done
work=$(mktemp -d) server=
stop() { [ -z "$server" ] || { kill "$server" && wait "$server"; } || true; server=; }
trap 'stop; rm -rf "$work"' EXIT
cd "$work"
fail() { echo "check: $*" >&2; exit 1; }

port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
tsig-keygen hook >hook.key
tsig-keygen hook >wrong.key
cat >zone <<'ZONE'
$TTL 300
@      SOA ns root 1 3600 600 86400 60
@      NS ns
ns     A 127.0.0.1
web    A 10.1.0.5
web    TXT "stays"
db     A 10.1.0.6
locked A 10.1.0.7
alias  CNAME web
ZONE
# Without recursion, validation and notifications, it contacts no other server.
cat >named.conf <<CONF
include "$work/hook.key";
controls { };
options {
    directory "$work"; pid-file none; session-keyfile none;
    listen-on port $port { 127.0.0.1; }; listen-on-v6 { none; };
    recursion no; dnssec-validation no; notify no;
};
zone "shop.test" {
    type primary; file "zone";
    update-policy { deny hook name locked.shop.test. ANY; grant hook zonesub A; };
};
CONF
named -g -n 1 -c "$work/named.conf" >named.log 2>&1 &
server=$!
ask() { dig -r @127.0.0.1 -p "$port" +tries=1 +time=2 "$@"; }
for try in $(seq 100); do
    ask +short shop.test SOA 2>/dev/null | grep -q '^ns' && break
    [ "$try" != 100 ] && kill -0 "$server" || fail "named does not answer: $(tail named.log)"
    sleep 0.2
done

install -m 755 "$here/dns-update" dns-update
configure() { printf '%s\n' 'server = 127.0.0.1' "port = $port" 'zone = shop.test' "key_file = $work/hook.key" "$@" >dns-update.conf; }
vms() { # ITEM=ADDRESS,ADDRESS...
    machines=$(python3 -c '
import json, sys
pairs = [word.rsplit("=", 1) for word in sys.argv[1:]]
print(json.dumps([{"item": item, "old_addresses": [], "addresses": [ip for ip in ips.split(",") if ip]} for item, ips in pairs]))' "$@")
}
hook() { env -i PATH="$PATH" LC_ALL=C TRESOR_PLAN=shop TRESOR_MACHINES_FILE=<(echo "$machines") "$work/dns-update" "$@"; }
fails() { # text [arguments]
    local text=$1 said
    shift
    [ $# != 0 ] || set -- failover b
    if said=$(hook "$@" 2>&1); then fail "the hook should fail with: $text"; fi
    [[ $said == *"$text"* && $said != *$'\n'* ]] || fail "the hook should say \"$text\" in one line, and says: $said"
}
has() { # label records [type]
    local found
    found=$(ask +short "$1.shop.test" "${3:-A}" | sort | paste -sd ' ')
    [ "$found" = "$2" ] || fail "$1 has \"$found\", and should have \"$2\""
}

# A drill needs no settings, and changes nothing with them.
vms web=10.2.0.5 db=10.2.0.6,10.2.0.7 New=10.2.0.8
hook drill shop
fails 'could not read'
cp "$here/dns-update.conf" .
fails 'must set server, zone, key_file'
configure
hook drill shop
fails 'the arguments must be' fence a
has web 10.1.0.5

configure 'ttl = 30'
for _ in first repeated; do
    hook failover b
    has web 10.2.0.5
    has web '"stays"' TXT
    has db '10.2.0.6 10.2.0.7'
    has new 10.2.0.8
done
[ "$(ask +noall +answer web.shop.test | awk '{ print $2 }')" = 30 ] || fail "the TTL is not the configured one"

# One VM's problem stops no other, and leaves its own record alone.
configure
vms db= web=10.3.0.5
fails "updated 1 of 2 names; 'db': no new address is known"
has db '10.2.0.6 10.2.0.7'
has web 10.3.0.5
vms locked=10.3.0.7 alias=10.3.0.8 db=10.3.0.6 DB=10.3.0.9
fails "'locked': the server refused the update; 'alias': the name is a CNAME; 'DB': db has the same DNS name"
has locked 10.1.0.7
has db 10.3.0.6
for name in shop_db 'my db' db.eu -db dö "$(printf 'x%.0s' {1..64})" $'db\nsend' ''; do
    vms "$name=10.9.0.1"
    fails 'no DNS label'
done
has db 10.3.0.6

configure 'name shop_db = db' 'name build = -' 'subnets = 10.4.0.0/24, 10.5.0.0/24'
vms shop_db=172.17.0.1,10.4.0.6 build=
hook failover a
has db 10.4.0.6
vms web=172.17.0.1
fails 'no new address is in the subnets'

vms web=10.6.0.5
for line in 'tll = 5' 'ttl = soon' 'port = 0' 'zone = a b' 'subnets = 10.1' 'name a = b_c' 'key_file = here' nonsense; do
    configure "$line"
    fails 'line 5: '
done
configure "key_file = $work/absent"
fails 'could not read key file'
configure "key_file = $work/zone"
fails 'has no TSIG key'
sed 's/hmac-sha256/nonsense/' hook.key >odd.key
configure "key_file = $work/odd.key"
fails 'could not update web.shop.test.'
configure "key_file = $work/wrong.key"
fails BADSIG
configure 'zone = other.test'
fails NOTAUTH
configure
for machines in '' '{"a": 1}' '[{"item": "web", "addresses": ["x"]}]'; do fails 'must list VMs'; done
has web 10.3.0.5

stop
vms web=10.6.0.5
fails 'could not update web.shop.test. at 127.0.0.1'
echo "dns-update has changed the right records, and has explained each failure"
