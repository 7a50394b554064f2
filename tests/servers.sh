#!/usr/bin/env bash
# Finds the servers that the tests start, or installs them in target/servers. It starts no service.
#
#   tests/servers.sh          prints the path of one server: $REDIS_SERVER, else redis-server or valkey-server from the
#                             PATH, else Debian's (Redis 7.0 on Debian 12)
#   tests/servers.sh --all    prints the paths of the other tested versions: Redis 6.2, 7.2 and 8.8, and Valkey 9.1.
#                             They come from conda-forge, so the first run needs micromamba
#   tests/servers.sh --promtool
#                             prints the path of promtool: $PROMTOOL, else from the PATH, else Debian's
#   tests/servers.sh --cron   prints the path of Debian's cron
#
# Exit status: 2 if a server is missing and cannot be installed.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
mkdir -p target/servers
dir=$PWD/target/servers
versions=(redis-6.2.6 redis-7.2.11 redis-8.8.0 valkey-9.1.0)

fail() {
    printf 'tests/servers.sh: %s\n' "$*" >&2
    exit 2
}

one() {
    local server
    if [ -n "${REDIS_SERVER:-}" ]; then
        server=$(type -P "$REDIS_SERVER") || fail "REDIS_SERVER is $REDIS_SERVER, which can't be run"
    elif ! server=$(type -P redis-server || type -P valkey-server); then
        server=$dir/redis-server
        [ -x "$server" ] || install_debians "$server" >&2
    fi
    "$server" --version >&2 || fail "$server doesn't run"
    # Links stay unresolved, because the server acts on the name by which it is called.
    [[ $server = /* ]] || server=$PWD/$server
    printf '%s\n' "$server"
}

# Debian's redis-tools have the server, too, under another name; the package redis-server would start a service.
install_debians() {
    tests/scripts/install_packages.sh redis-tools || fail "no server: install redis-server or valkey-server, or set REDIS_SERVER"
    ln -sf /usr/bin/redis-check-rdb "$1"
}

all() {
    local name missing=()
    for name in "${versions[@]}"; do
        [ -x "$dir/$name" ] || missing+=("$name")
    done
    if [ "${#missing[@]}" -gt 0 ] && ! type -P micromamba >/dev/null; then
        fail "can't install ${missing[*]}: micromamba is not on the PATH." \
            "Install it, or link your own builds under these names in $dir. tests/run.sh needs none of them"
    fi
    for name in "${versions[@]}"; do
        [ -x "$dir/$name" ] || install_from_conda_forge "$name" >&2
        "$dir/$name" --version >&2 || fail "$dir/$name doesn't run; delete it to have it installed again"
        printf '%s\n' "$dir/$name"
    done
}

# The link is made last, so an interrupted installation is repeated.
install_from_conda_forge() {
    local program=${1%-*}-server version=${1#*-}
    rm -rf "$dir/env/$1"
    micromamba create --quiet --yes --prefix "$dir/env/$1" --override-channels --channel conda-forge "$program=$version" ||
        fail "micromamba can't install $program $version for $(uname -sm); link your own build as $dir/$1"
    ln -sf "env/$1/bin/$program" "$dir/$1"
}

# Only unpacks the first of these packages that exists, which would otherwise start a service, and keeps one of its programs.
# A private index avoids the need for root.
unpack() {
    local program=$1 package
    if [ ! -x "$dir/${program##*/}" ]; then
        type -P apt-get >/dev/null || return
        local apt=(apt-get -q -o "Dir::State::Lists=$dir/apt" -o "Dir::Cache=$dir/apt")
        mkdir -p "$dir/apt/partial"
        cd "$dir/apt"
        "${apt[@]}" update >&2 || return
        for package in "${@:2}"; do "${apt[@]}" download "$package" >&2 && break; done
        dpkg-deb --extract ./*.deb unpacked && mv "unpacked$program" "$dir" || return
        rm -rf "$dir/apt"
    fi
    printf '%s\n' "$dir/${program##*/}"
}

promtool() {
    # It has a package of its own after Debian 12.
    type -P "${PROMTOOL:-promtool}" || unpack /usr/bin/promtool promtool prometheus ||
        fail "apt-get can't download promtool; install Prometheus, or set PROMTOOL"
}

case ${1:-} in
'') one ;;
--all) all ;;
--promtool) promtool ;;
--cron) unpack /usr/sbin/cron cron || fail "apt-get can't download cron" ;;
*) fail "unknown argument $1; see the head of this file" ;;
esac
