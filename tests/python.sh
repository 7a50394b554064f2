#!/usr/bin/env bash
# Prints the path of a Python that has the `redis` package, for the guide's example. Installs Debian's if there is none.

set -euo pipefail

for python in python3 /usr/bin/python3; do
    if "$python" -c 'import sys; from redis import Redis; print(sys.executable)' 2>/dev/null; then
        exit
    fi
done
if ! type -P apt-get >/dev/null; then
    echo "$0: install Python 3 and its redis package" >&2
    exit 1
fi
apt=(env DEBIAN_FRONTEND=noninteractive timeout 600 apt-get -q -y -o DPkg::Lock::Timeout=300)
[ "$(id -u)" = 0 ] || apt=(sudo --non-interactive "${apt[@]}")
# An old index may still be good enough.
"${apt[@]}" update >&2 || true
"${apt[@]}" install --no-install-recommends python3-redis >&2
echo /usr/bin/python3
