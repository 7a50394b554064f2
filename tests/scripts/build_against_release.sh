#!/usr/bin/env bash
# Builds a program against an earlier release from the git history, and prints the path of the executable.
#
#   tests/scripts/build_against_release.sh RELEASE PROGRAM.rs [release]
#
# RELEASE is a version or a commit. The program is built as an example of it, so it can use its dependencies. With
# `release` it is optimized. The program `taskrunner` is the release's own command line.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

fail() {
    printf 'tests/scripts/build_against_release.sh: %s\n' "$*" >&2
    exit 2
}

[[ $# -ge 2 && (-f $2 || $2 = taskrunner) ]] || fail "expected a release and a source file; see the head of this file"
commit=$(tests/scripts/commit_of_release.sh "$1")
name=$(basename "$2" .rs)-$commit
target=${CARGO_TARGET_DIR:-$PWD/target}
source=$target/releases/$commit
program=$2

mkdir -p "$source"
git archive "$commit" | tar -x -C "$source"
[ "$program" != taskrunner ] || program=$source/src/bin/taskrunner.rs
# Both builds share the target directory, the lock file and the profile, so that dependencies are compiled once.
cp Cargo.lock "$source"
export CARGO_PROFILE_DEV_DEBUG=${CARGO_PROFILE_DEV_DEBUG:-false}
# Cargo tells the two libraries apart only if their versions differ.
git show "$commit:Cargo.toml" | sed "s/^version = \"\(.*\)\"/version = \"\1-g$commit\"/" >"$source/Cargo.toml"
# The programs are written for our `servers`. The release's own harness would clash with it.
grep '^servers = ' Cargo.toml | sed "s|path = \"|&$PWD/|" |
    sed -i -E -e '/^(harness|servers) = /d' -e '/^\[dev-dependencies\]/r /dev/stdin' "$source/Cargo.toml"
cat >>"$source/Cargo.toml" <<TOML

[[example]]
name = "$name"
path = '$(realpath "$program")'

[workspace]
TOML

cargo build --manifest-path "$source/Cargo.toml" --target-dir "$target" --features cli --example "$name" ${3:+--release} >&2
realpath "$target/${3:-debug}/examples/$name"
