#!/usr/bin/env bash
# Freezes the last release in tests/releases.txt, and gives this build the next version. tests/README.md says what to write first.
#
#   tests/freeze.sh NEXT_VERSION
#
# You can repeat it. It records only the fixtures that are missing, which takes three minutes each.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

fail() {
    printf 'tests/freeze.sh: %s\n' "$*" >&2
    exit 2
}

read -r release commit format _ < <(tail -n 1 tests/releases.txt)
next=${1:-}

[[ $# -eq 1 && $next =~ ^[0-9]+\.[0-9]+\.[0-9]+$ && $next != "$release" ]] || fail "expected the version after $release"
grep -qxE "version = \"($release|$next)\"" Cargo.toml || fail "$release is already frozen; add a row to tests/releases.txt"
git grep -q "^version = \"$release\"" "$commit" -- Cargo.toml || fail "$commit is not version $release; correct tests/releases.txt"
grep -q "format_$format = $format " tests/server/formats/mod.rs || fail "format $format has no checks; list it in tests/server/formats/mod.rs"
git diff --quiet --diff-filter=MD HEAD -- 'tests/fixtures/*.tsv' || fail "a fixture has changed; restore it from git"

sed -i "/^name = \"taskrunner\"$/{n;s/^version = .*/version = \"$next\"/}" Cargo.toml $(git ls-files '*Cargo.lock')
grep -qx "## $next" CHANGELOG.md || sed -i "s/^## $release$/## $next\n\n&/" CHANGELOG.md

writer= command_line=
for topology in server cluster; do
    fixture=tests/fixtures/format-$format-$topology.tsv
    [ ! -e "$fixture" ] || continue
    writer=${writer:-$(tests/scripts/build_against_release.sh "$release" tests/fixtures/writer/main.rs)}
    command_line=${command_line:-$(tests/scripts/build_against_release.sh "$release" taskrunner)}
    server=$(tests/servers.sh)
    printf '== recording %s\n' "$fixture"
    data=$(REDIS_SERVER=$server TASKRUNNER=$command_line "$writer" "$topology")
    printf '# Recorded from %s by tests/freeze.sh. Do not edit.\n%s\n' "$release" "$data" >"$fixture"
done

(cd tests/compat && find frozen ../fixtures -path 'frozen/*.rs' -o -name '*.tsv' | sort -V | xargs sha1sum >SHA1SUMS)
printf '== %s is frozen, and this build is %s. Before you commit, run: tests/run.sh frozen format_%s::\n' "$release" "$next" "$format"
