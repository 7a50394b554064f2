#!/usr/bin/env bash
# Runs the tests, with and without a server.
#
#   tests/run.sh             the quick tests: every feature, and every guarantee of the election
#   tests/run.sh --heavy     the others: those with `#[ignore = "slow"]`, and the frozen programs of the last release
#   tests/run.sh --all       both
#   tests/run.sh FILTER...   those whose path contains one of the filters, quick or heavy
#
# `--list` after any of these prints the names instead. Other options after a filter, such as `--show-output`, go to the
# test programs. tests/soak.sh has the simulation, the generated `endings`, and the tests that measure time.
#
# Each test starts its own servers. tests/servers.sh finds the program, or installs it. A test that needs another tool
# is skipped if that is missing, unless CI is set.
#
# This script and tests/servers.sh must work with bash 3.2 and the BSD tools, which macOS has.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

fail() {
    printf 'tests/run.sh: %s\n' "$*" >&2
    exit 2
}

# Takes a suite, and arguments for its program.
cargo_test() {
    case $1 in
    doc) cargo test --doc -- "${@:2}" ;;
    lib) cargo test --lib -- --include-ignored "${@:2}" ;;
    *) cargo test --test "$1" -- --include-ignored "${@:2}" ;;
    esac
}

# Takes a suite and filters, and prints `SUITE PATH` for each test.
list() {
    CARGO_TERM_QUIET=true cargo_test "$@" --list | sed -n "s/^\(.*\): test$/$1 \1/p"
}

# Takes a suite, and writes the paths of its tests to $work/SUITE.quick, .heavy and .all.
sort_into_tiers() {
    # `--list` does not show why a test is ignored. `--bench` does, and runs no test either.
    CARGO_TERM_QUIET=true cargo_test "$1" --bench --format pretty "${filters[@]}" --skip tasks::endings:: --skip tasks::replicated:: |
        grep -F ' ... ignored' >"$work/reasons"
    touch "$work/$1".{quick,heavy,all}

    local path reason its_tier
    while read -r _ path reason; do
        case "$path $reason" in
        frozen::* | *'ignored, slow'*) its_tier=heavy ;;
        *) its_tier=quick ;;
        esac
        echo "$path" >>"$work/$1.$its_tier"
        echo "$path" >>"$work/$1.all"
    done <"$work/reasons"
}

# Prints how many tests have passed, failed and been skipped in these logs. A skipped test reports that it has passed.
counts() {
    local skipped
    skipped=$(skips "$@" | awk '!seen[$2]++' | wc -l)
    # A failed test can show the result of a child process, so only the last one counts. Doctests have several programs.
    awk -v skipped="$skipped" '
        /^test result: / { program = FILENAME ~ /doc.log$/ ? NR : FILENAME; results[program] = $0 }
        END {
            for (program in results) { split(results[program], words); passed += words[4]; failed += words[6] }
            printf "%d passed, %d failed, %d skipped", passed - skipped, failed, skipped
        }' "$@"
}

skips() { { grep -aho 'skipped: .* needs .*' "$@" || true; } | sort -u; }

# Takes a suite and arguments for its program. Prints its counts, and before them whatever explains a failure.
run() {
    local log=$work/$1.log from=$SECONDS
    if ((is_verbose)); then
        cargo_test "$@" 2>&1 | tee "$log" || status=$?
    else
        cargo_test "$@" >"$log" 2>&1 || {
            status=$?
            # After a crash, cargo repeats the command line with the name of every test.
            sed -e '/^test .* \.\.\. ok$/d' -e 's/ --exact [^`]*`/`/' "$log"
        }
    fi
    printf '%-7s %s in %d s\n' "$1" "$(counts "$log")" "$((SECONDS - from))"
}

case ${1:-} in
'' | --list) tier=quick ;;
--heavy | --all) tier=${1#--} && shift ;;
-*) fail "unknown option $1; see the head of this file" ;;
*) tier= ;;
esac
action=run is_verbose=0 filters=(--skip simulation::)
for argument in "$@"; do
    if [ "$argument" = --list ]; then
        action=list
    else
        [ "$tier" != heavy ] || fail "--heavy takes no filter; a filter by itself finds quick and heavy tests"
        tier=
        [[ $argument != -* ]] || is_verbose=1
        filters+=("$argument")
    fi
done

REDIS_SERVER=$(tests/servers.sh)
# An earlier `tests/servers.sh --promtool` may have put it there.
export REDIS_SERVER PATH=$PATH:$PWD/target/servers
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# macOS allows 256 open files by default, and 16 tests run at once.
[ "$(ulimit -n)" != 256 ] || ulimit -S -n 1024 || true

suites=(lib local compat server) status=0
cargo test --no-run --lib --test local --test compat --test server
if [ -z "$tier" ]; then
    for suite in "${suites[@]}" doc; do "$action" "$suite" "${filters[@]}"; done
else
    # Many tests panic on purpose, and a first backtrace can hold up their threads for seconds.
    export RUST_BACKTRACE=0
    for suite in "${suites[@]}"; do
        sort_into_tiers "$suite"
        names=$(<"$work/$suite.$tier")
        [ -z "$names" ] || "$action" "$suite" --exact $names
    done
    [ "$tier" = heavy ] || "$action" doc
fi
[ "$action" = run ] || exit 0

skips "$work"/*.log
total=$(counts "$work"/*.log)
if [ "$status" -ne 0 ]; then
    printf '\n== failures\n'
    grep -ahE '^test .*FAILED$|^error' "$work"/*.log | head -n 50 || true
    # The output has no panics of tests that passed.
    grep -ah -A 3 -E '^thread .* panicked at ' "$work"/*.log | head -n 100 || true
elif [ "$total" = '0 passed, 0 failed, 0 skipped' ]; then
    fail "no test matches: $*"
fi
printf '\n== %s in %d s\n' "$total" "$SECONDS"
if [ "$tier" = quick ]; then
    printf '== %d heavy tests were left out; `tests/run.sh --all` runs them too\n' "$(cat "$work"/*.heavy | grep -c .)"
fi
exit "$status"
