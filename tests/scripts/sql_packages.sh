# shellcheck shell=bash
# Provides Postgres to a script that sources this file from the repository's root, and then calls `use_unpacked`.
# Missing Debian packages are only unpacked, which needs no root and starts no service.

shopt -s nullglob
downloads=$PWD/target/servers/packages
# Under root, Postgres runs as nobody, who may be unable to enter the repository.
unpacked=$(mktemp -d)
trap 'rm -rf "$unpacked"' EXIT

# Unpacks a package, and its dependencies that are not installed.
unpack() {
    local file apt=(timeout 600 apt-get -qq -o Debug::NoLocking=1 -o "Dir::Cache=$downloads")
    local download=(install --download-only --no-install-recommends "$1")
    if [ ! -d "$downloads/$1" ]; then
        mkdir -p "$downloads"/{lists,archives}/partial
        if ! "${apt[@]}" "${download[@]}"; then
            # The system's index may be missing or old, and only root can update it.
            apt+=(-o "Dir::State::Lists=$downloads/lists")
            "${apt[@]}" update
            "${apt[@]}" "${download[@]}"
        fi
        mv "$downloads/archives" "$downloads/$1"
    fi
    for file in "$downloads/$1"/*.deb; do dpkg-deb --extract "$file" "$unpacked"; done
}

# Puts Postgres and all that was unpacked on the search paths.
use_unpacked() {
    local dir
    chmod 755 "$unpacked"
    for dir in "$unpacked"/usr/{bin,sbin} {,"$unpacked"}/usr/lib/postgresql/*/bin; do PATH=$dir:$PATH; done
    for dir in "$unpacked"{,/usr}/lib/*-linux-*; do export LD_LIBRARY_PATH=$dir${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}; done
}

compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || unpack postgresql
