#!/usr/bin/env bash
# Installs a server or client that tests start, unless it is there. scripts/install-deps.sh calls this, and provides Python and npm.
#
#   scripts/test-servers.sh moto|azurite|mail|aws     S3, Azure blobs, SMTP, or the AWS command line
#
# They live in $TRESOR_TEST_SERVERS, by default ${XDG_CACHE_HOME:-$HOME/.cache}/tresor/servers, outside the tree, shared by clones.
set -euo pipefail

servers=${TRESOR_TEST_SERVERS:-${XDG_CACHE_HOME:-$HOME/.cache}/tresor/servers}
mkdir -p "$servers"

from_pypi() {
    [ -x "$servers/python/bin/pip" ] || python3 -m venv "$servers/python"
    # pip compiles the bytecode. Without it, each start of moto or aws can take three times as long.
    "$servers/python/bin/python" -m pip install --quiet --disable-pip-version-check "$@"
}
from_npm() { npm install --prefix "$servers" --no-save --no-audit --no-fund --loglevel=error "$@" >/dev/null; }

# Pinned: a stand-in that changes under a test is a test that fails on another day. Raise them on purpose.
case ${1:-} in
    moto) install=(from_pypi 'moto[server]==5.2.5') ;;
    mail) install=(from_pypi aiosmtpd==1.4.6) ;;
    azurite) install=(from_npm azurite@3.37.0) ;;
    # The key manager for AWS KMS runs it. Debian's version cannot take an endpoint from the environment.
    aws) install=(from_pypi 'awscli>=1.33,<2' boto3) ;;
    *) sed -n '2,6s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac

# The stamp is written last, so that an interrupted installation is done again.
stamp=$servers/$1.version
[ "$(cat "$stamp" 2>/dev/null)" != "${install[*]}" ] || exit 0
echo "test servers: installing ${install[*]:1}"
"${install[@]}"
echo "${install[*]}" >"$stamp"
