#!/usr/bin/env bash
# Runs tests/soak/fenced_sql for `tests/soak.sh fenced`: on Postgres, and in a full run also on PgBouncer, MariaDB and SQLite.
# Its arguments go to the tests.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

page=src/guide/fenced_writes.md
source tests/scripts/sql_packages.sh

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
use_unpacked
for file in {,"$unpacked"}/usr/lib/*/faketime/libfaketimeMT.so.1; do export FAKETIME_LIBRARY=$file; done

# These tests mostly wait, so they run side by side.
cargo test --test soak -- --test-threads=16 --show-output fenced_sql:: "$@"
