#!/usr/bin/env bash
# Runs the last release's tests/local and tests/server, from the git history, on the current library and command line.
#
#   tests/scripts/run_old_tests.sh             all of them, and also the examples in its docs and its application
#   tests/scripts/run_old_tests.sh FILTER...   the tests whose path contains one of the filters
#
# It passes if the failures are exactly those that tests/compat/exceptions.txt lists.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

fail() {
    printf 'tests/scripts/run_old_tests.sh: %s\n' "$*" >&2
    exit 2
}

read -r release _ < <(tail -n 1 tests/releases.txt)
filters=("$@")
commit=$(tests/scripts/commit_of_release.sh "$release")
exceptions=tests/compat/exceptions.txt
target=${CARGO_TARGET_DIR:-$PWD/target}
package=$target/released/$commit
# This test runs by itself. Its proxy lets one script pass at a time, and beside other tests that takes too long.
solitary=tasks::endings::refusals::no_effect_is_lost_or_repeated_when_any_command_of_an_ending_script_is_refused

# Prints the exceptions of one kind, each as its path and the rest of its line.
entries() { sed -n "s/^$1  *//p" "$exceptions"; }

listed() { entries "$1" | cut -d ' ' -f 1 | sort; }

# Copies the paths from its input that no line `changed` begins.
unchanged() {
    awk 'FILENAME != "-" { changed[$0]; next } { for (path in changed) if (index($0, path) == 1) next; print }' <(listed changed) -
}

# A `changed` test must quote its step from the changelog's entry for this build.
check_steps() {
    local steps path words
    steps=$(sed "/^## $release$/q" CHANGELOG.md | tr -s ' \n' ' ')
    while read -r path words; do
        [[ -n $words && $steps = *"$words"* ]] || fail "$exceptions must quote the step in CHANGELOG.md that ends $path"
    done < <(entries changed)
}

# Disables a test or a module in the source, because it may no longer compile.
leave_out() {
    local parent=${1%::*} item="^(fn ${1##*::}\(|mod ${1##*::};)" file
    for file in "$package/release/tests/${parent//:://}"{.rs,/mod.rs,/main.rs}; do
        if grep -qsE "$item" "$file"; then
            sed -i -E "s/$item/#[cfg(any())] &/" "$file"
            return
        fi
    done
    fail "$exceptions skips $1, which $release does not have"
}

# Prints what decides how the release's files are edited, so that they are unpacked again if it changes.
describe_edits() {
    listed skip
    declare -f unpack_release
}

# The tests keep their release's guide, for its examples and ACL lines.
unpack_release() {
    local path
    rm -rf "$package"
    mkdir -p "$package/release"
    git archive "$commit" | tar -xm -C "$package/release"
    sed -i '1s/^/#![allow(warnings)] /' "$package"/release/tests/{local,server}/main.rs
    sed -i 's|env!("CARGO_MANIFEST_DIR")|concat!(&, "/release")|' "$package/release/tests/server/guide/examples.rs"
    # The harness of 0.2.0 takes the changelog's step for leader work that returns.
    sed -i 's/\.lead(|_| Ok(()))/.lead(|leadership| Ok(_ = leadership.lost().recv()))/' "$package/release/tests/harness/src/electors.rs"
    for path in $(listed skip); do leave_out "$path"; done
    describe_edits >"$package/edits"
}

# The package is the current one with two more test programs, so cargo reuses everything that it has built.
link_package() {
    local program
    ln -sf "$PWD"/{src,tests,benches,README.md,CHANGELOG.md} "$package"
    cp Cargo.toml Cargo.lock "$package"
    # The release's harness replaces ours, and uses the current library.
    sed -i 's|path = "tests/harness|path = "release/tests/harness|' "$package/Cargo.toml"
    sed -i 's|path = "\.\./\.\."|path = "../../.."|' "$package/release/tests/harness/Cargo.toml"
    for program in local server; do
        printf '\n[[test]]\nname = "%s"\npath = "%s"\n' "$program-$commit" "release/tests/$program/main.rs"
    done >>"$package/Cargo.toml"
}

run() {
    cargo test --manifest-path "$package/Cargo.toml" --target-dir "$target" --test "$1-$commit" -- \
        --include-ignored "${@:2}"
}

# Cargo runs only the doctests of the package's own library, so a wrapper gives rustdoc the release's docs in its place.
run_doc_examples() {
    local docs=$package/docs file page
    mkdir -p "$docs"
    while read -r file; do
        [ -n "$(unchanged <<<"docs::$file")" ] || continue
        page=$(tr -c '[:alnum:]\n' _ <<<"$file")
        case $file in
        *.md) cat "$package/release/$file" ;;
        *) sed -n 's|^ *//[/!] \?||p' "$package/release/$file" ;;
        esac >"$docs/$page.md"
        printf '#[doc = include_str!("%s.md")] pub mod %s {}\n' "$page" "$page"
    done < <(cd "$package/release" && grep -rl '```' README.md src --include '*.md' --include '*.rs') >"$docs/lib.rs"

    printf '#!/usr/bin/env bash\nexec rustdoc "${@/#src\\/lib.rs/docs/lib.rs}"\n' >"$docs/rustdoc"
    chmod +x "$docs/rustdoc"
    RUSTDOC=$docs/rustdoc cargo test --manifest-path "$package/Cargo.toml" --target-dir "$target" --doc | tee "$results/docs" &&
        grep -q '^test docs/.* ok$' "$results/docs"
}

test_application() {
    local manifest=$package/release/src/guide/shop/Cargo.toml
    [ -n "$(unchanged <<<docs::src/guide/shop)" ] || return 0
    sed -i "/^taskrunner = /s|path = \"[^\"]*\"|path = \"$PWD\"|" "$manifest"
    cargo test --manifest-path "$manifest" --target-dir "$target" --all-targets
}

# Takes a program and its arguments, runs it, and adds the tests that fail to the results.
note_failures() {
    if run "$@" | tee "$results/last"; then return; fi
    [[ $(tail -n 2 "$results/last") = 'test result: FAILED'* ]] || fail "tests/$1 of $release has crashed or hung"
    cat "$results/last" >>"$results/$1"
    # Only the last list counts, since a test can print the output of another test program.
    tac "$results/last" | sed -n "1,/^failures:$/s/^    /$1::/p" >>"$results/failed"
}

# Prints the listed tests that have failed without their expected text.
other_failures() {
    local path text output
    entries fails | while read -r path text; do
        grep -qxF "$path" "$results/failed" || continue
        output=$(sed -n "/^---- ${path#*::} stdout ----$/,/^---- /p" "$results/${path%%::*}" | tr -d '\0')
        [[ $output = *"$text"* ]] || printf '%s\n' "$path"
    done
}

# Prints the paths of the lines `changed` that begin no test.
unknown_changes() {
    local path
    for path in $(listed changed); do [[ $path = docs::* ]] || grep -q "^$path" "$results/all" || echo "$path"; done
}

# Prints a heading and the tests that make this run fail, if there are any.
complain() {
    [ -n "$2" ] || return 0
    printf '\n== %s:\n%s\n' "$1" "$2"
    status=1
}

check_steps
cmp -s <(describe_edits) "$package/edits" || unpack_release
link_package
REDIS_SERVER=$(tests/servers.sh)
export REDIS_SERVER PATH=$PATH:$PWD/target/servers
host=$(rustc --print host-tuple | tr a-z- A-Z_)
export "CARGO_TARGET_${host}_RUNNER=timeout --foreground --verbose --kill-after 10 30m"
results=$(mktemp -d)
trap 'rm -rf "$results"' EXIT
touch "$results/failed"

for program in local server; do
    run "$program" --list "${filters[@]}" | sed -n "s/^\(.*\): test$/$program::\1/p" >>"$results/all" ||
        fail "tests/$program of $release does not compile; restore what it uses, or skip a private test in $exceptions"
    unchanged <"$results/all" >"$results/run"
    names=$(sed -n "/::$solitary$/d; s/^$program:://p" "$results/run")
    [ -z "$names" ] || note_failures "$program" --exact $names
done
if grep -qxF "server::$solitary" "$results/run"; then note_failures server "$solitary"; fi
[ -s "$results/all" ] || fail "no test matches: ${filters[*]}"

listed fails >"$results/expected"
[ "${#filters[@]}" -eq 0 ] || comm -12 <(listed fails) <(sort "$results/all") >"$results/expected"
sort -o "$results/failed" "$results/failed"
status=0
if [ "${#filters[@]}" -eq 0 ]; then
    complain "listed in $exceptions as changed, but no such test" "$(unknown_changes)"
    run_doc_examples || complain "failed" "an example in the docs of $release"
    test_application || complain "failed" "the application in the guide of $release"
fi
complain "failed, but not listed in $exceptions" "$(comm -23 "$results/failed" "$results/expected")"
complain "listed in $exceptions, but did not fail" "$(comm -13 "$results/failed" "$results/expected")"
complain "listed in $exceptions, but failed in another way" "$(other_failures)"
printf '\n== ran %d tests of %s, %d failed, %d expected to fail; %d tests or modules skipped, and %d changed on purpose\n' \
    "$(wc -l <"$results/run")" "$release" "$(wc -l <"$results/failed")" "$(wc -l <"$results/expected")" \
    "$(wc -l < <(listed skip))" "$(listed changed | wc -l)"
exit "$status"
