#!/usr/bin/env bash
# Runs the tests, with and without a server. tests/soak.sh runs those that measure time or take long.
#
#   tests/run.sh             all but the generated ones of `tests/soak.sh endings`
#   tests/run.sh FILTER...   those whose path contains one of the filters
#
# Each test starts its own servers. tests/servers.sh finds the program, or installs it. A test that needs another tool
# is skipped if that is missing, unless CI is set.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

REDIS_SERVER=$(tests/servers.sh)
# An earlier `tests/servers.sh --promtool` may have put it there.
export REDIS_SERVER PATH=$PATH:$PWD/target/servers
output=$(mktemp)
trap 'rm -f "$output"' EXIT

run() {
    local status=0 skip=(--skip simulation::)
    [ "$#" -gt 0 ] || skip+=(--skip tasks::endings::)
    cargo test --no-fail-fast --lib --test local --test server --test compat -- \
        --include-ignored "${skip[@]}" "$@" || status=$?
    cargo test --doc -- "$@" || status=$?
    return "$status"
}

status=0
run "$@" 2>&1 | tee "$output" || status=$?

total() { awk -v column="$1" '/^test result: / { sum += $column } END { print sum + 0 }' "$output"; }
passed=$(total 4) failed=$(total 6)
skipped=$(grep -o 'skipped: .* needs .*' "$output" | sort -u || true)
skips=$(grep -c . <<<"$skipped" || true)
[ -z "$skipped" ] || printf '\n%s\n' "$skipped"
if [ "$status" -ne 0 ]; then
    printf '\n== failures\n'
    grep -E '^test .*FAILED$|^error' "$output" | head -n 50 || true
    # The output has no panics of tests that passed.
    grep -A 3 -E '^thread .* panicked at ' "$output" | head -n 100 || true
elif [ "$passed" -eq 0 ]; then
    printf '\nno test matches: %s\n' "$*"
    status=2
fi
printf '\n== %d passed, %d failed, %d skipped in %d s\n' "$((passed - skips))" "$failed" "$skips" "$SECONDS"
exit "$status"
