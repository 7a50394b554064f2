#!/usr/bin/env bash
# Builds the command line for musl, checks that it is static, and runs the tests of what depends most on the C library:
# processes, signals, name look-ups and TLS. Needs x86-64 and rustup, and installs Debian's musl-tools.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

export CARGO_BUILD_TARGET=x86_64-unknown-linux-musl
type -P musl-gcc >/dev/null || tests/scripts/install_packages.sh musl-tools
rustup target add "$CARGO_BUILD_TARGET"
REDIS_SERVER=$(tests/servers.sh)
export REDIS_SERVER

tests=(cargo test --locked --no-fail-fast --test local --test server)
"${tests[@]}" --no-run

binary=${CARGO_TARGET_DIR:-target}/$CARGO_BUILD_TARGET/debug/taskrunner
headers=$(readelf --program-headers --dynamic "$binary")
if grep -E 'INTERP|NEEDED' <<<"$headers"; then
    printf 'tests/scripts/check_static_binary.sh: %s needs a loader or a shared library\n' "$binary" >&2
    exit 1
fi

"${tests[@]}" -- --include-ignored demo:: commands::run_command:: commands::cron::jobs:: connections::tls::
