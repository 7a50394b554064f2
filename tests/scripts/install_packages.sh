#!/usr/bin/env bash
# Installs Debian packages for the tests, with sudo if necessary.
#
#   tests/scripts/install_packages.sh PACKAGE...

set -euo pipefail

if ! type -P apt-get >/dev/null; then
    echo "$0: there is no apt-get to install $*" >&2
    exit 2
fi
apt=(env DEBIAN_FRONTEND=noninteractive timeout 600 apt-get -q -y -o DPkg::Lock::Timeout=300)
[ "$(id -u)" = 0 ] || apt=(sudo "${apt[@]}")
# An old index may still be good enough.
"${apt[@]}" update || true
"${apt[@]}" install --no-install-recommends "$@"
