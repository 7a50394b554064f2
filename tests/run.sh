#!/usr/bin/env bash
# Runs the tests that do not measure time, with and without a server, but not the simulations. This takes about
# five minutes on two cores, once everything is built. tests/soak.sh runs the tests that measure time or take longer.
#
#   tests/run.sh             all of them
#   tests/run.sh FILTER...   those whose path contains one of the filters
#
# Each test starts servers of its own. tests/servers.sh finds the program, or installs it.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

REDIS_SERVER=$(tests/servers.sh)
# Without it, only the tests that need it fail.
PROMTOOL=$(tests/servers.sh --promtool) || true
export REDIS_SERVER PROMTOOL
output=$(mktemp)
trap 'rm -f "$output"' EXIT

status=0
{
    cargo test --no-fail-fast --lib --bins --test local --test server --test compat -- \
        --include-ignored --skip simulation:: "$@" &&
        cargo test --doc -- "$@"
} 2>&1 | tee "$output" || status=$?
if [ "$status" -ne 0 ]; then
    printf '\n== failures\n'
    grep -E '^test .*FAILED$|^error' "$output" | head -n 50 || true
    # The output has no panics of tests that passed.
    grep -A 1 -E '^thread .* panicked at ' "$output" | head -n 100 || true
fi
exit "$status"
