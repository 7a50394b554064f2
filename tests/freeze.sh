#!/usr/bin/env bash
# Freezes the last release in tests/releases.txt, and gives this build the next version. tests/README.md says what to write first.
#
# You can repeat it until you commit the result. It records only the fixtures that are missing, which takes three minutes each.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

fail() {
    printf 'tests/freeze.sh: %s\n' "$*" >&2
    exit 2
}

read -r release commit format _ < <(grep '^[^#]' tests/releases.txt | tail -n 1)
programs=release_${release//./_}
# Only the last number rises, so that the next release still satisfies our users' requirement `0.1`.
next=${release%.*}.$((${release##*.} + 1))

[ "$#" -eq 0 ] || fail "expected no arguments; see the head of this file"
! git grep -q " $programs/" HEAD -- tests/compat/SHA1SUMS || fail "$release is already frozen; add a row to tests/releases.txt"
git grep -q "^version = \"$release\"" "$commit" -- Cargo.toml || fail "$commit is not version $release; correct tests/releases.txt"
[ -f "tests/compat/$programs/mod.rs" ] || fail "$release has no programs; write tests/compat/$programs/mod.rs"
grep -q "format_$format = $format " tests/server/formats/mod.rs || fail "format $format has no checks; list them in tests/server/formats/mod.rs"

sed -i "/^name = \"taskrunner\"$/{n;s/^version = .*/version = \"$next\"/}" Cargo.toml $(git ls-files '*Cargo.lock')
sed -i "s/^This is version $release\./This is version $next./" src/guide/upgrading.md
grep -qx "## $next" CHANGELOG.md || sed -i "s/^## $release$/## $next\n\n&/" CHANGELOG.md

rustfmt --edition 2024 "tests/compat/$programs/mod.rs"
grep -qw "$programs" tests/compat/main.rs || sed -i "/^frozen! {/,/^}/s/^}/    $programs\n}/" tests/compat/main.rs
(cd tests/compat && git show HEAD:./SHA1SUMS && sha1sum "$programs"/*.rs) >tests/compat/SHA1SUMS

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
# A release without a new format keeps the checksums that its fixtures have.
grep -q "/format-$format-" tests/compat/SHA1SUMS || (cd tests/compat && sha1sum ../fixtures/format-"$format"-*.tsv >>SHA1SUMS)
printf '== %s is frozen, and this build is %s. Before you commit, run: tests/run.sh %s:: format_%s::\n' "$release" "$next" "$programs" "$format"
