#!/usr/bin/env bash
# Runs tests/soak/fenced_sql for `tests/soak.sh fenced`: on Postgres, and in a full run also on PgBouncer, MariaDB and SQLite.
# Its arguments go to the tests. Missing Debian packages are only unpacked, which needs no root and starts no service.

set -euo pipefail
shopt -s nullglob
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

page=src/guide/fenced_writes.md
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

# Builds the page's Postgres program in a new package, with the page's `cargo add`.
build_program() {
    local package=target/fenced-program
    mkdir -p "$package/src"
    printf '%s\n' '[package]' 'name = "invoices"' 'edition = "2024"' '[workspace]' '[profile.dev]' 'debug = false' \
        '[dependencies]' "taskrunner.path = '$PWD'" >"$package/Cargo.toml"
    awk '/^```/ { is_program = $0 == "```rust,ignore"; next } is_program' "$page" >"$package/src/main.rs"
    (cd "$package" && $(grep '^cargo add ' "$OLDPWD/$page") --quiet && cargo build --target-dir target)
    export FENCED_PROGRAM=$PWD/$package/target/debug/invoices
}

PATH=$PATH:/usr/sbin
compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || unpack postgresql
compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || unpack libfaketime
if ((SOAK_FULL)); then
    type -P mariadbd >/dev/null || unpack mariadb-server-core
    type -P mariadb >/dev/null || unpack mariadb-client-core
    type -P sqlite3 >/dev/null || unpack sqlite3
    type -P pgbouncer >/dev/null || unpack pgbouncer
    type -P pgrep >/dev/null || unpack procps
    build_program
else
    set -- --skip={mariadb,sqlite,pgbouncer,the_rust_program,::hangs::,crontab} "$@"
fi
chmod 755 "$unpacked"

for dir in "$unpacked"/usr/{bin,sbin} {,"$unpacked"}/usr/lib/postgresql/*/bin; do PATH=$dir:$PATH; done
for dir in "$unpacked"{,/usr}/lib/*-linux-*; do export LD_LIBRARY_PATH=$dir${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}; done
for file in {,"$unpacked"}/usr/lib/*/faketime/libfaketimeMT.so.1; do export FAKETIME_LIBRARY=$file; done

# These tests mostly wait, so they run side by side.
cargo test --test soak -- --test-threads=16 --show-output fenced_sql:: "$@"
