#!/usr/bin/env bash
# Builds a program against an earlier release from the git history, and prints the path of the executable.
#
#   tests/release.sh COMMIT PROGRAM.rs [release]
#
# The program is built as an example of that release, so it can use the release's dependencies. With `release`
# it is optimized. The program `taskrunner` is the release's own command line.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

fail() {
    printf 'tests/release.sh: %s\n' "$*" >&2
    exit 2
}

[[ $# -ge 2 && (-f $2 || $2 = taskrunner) ]] || fail "expected a commit and a source file; see the head of this file"
commit=$(git rev-parse --quiet --verify --short "$1^{commit}") ||
    fail "commit $1 is not in this repository; in a shallow clone, run: git fetch --unshallow"
name=$(basename "$2" .rs)-$commit
target=${CARGO_TARGET_DIR:-$PWD/target}
source=$target/releases/$commit
program=$2
[ "$program" != taskrunner ] || program=$source/src/bin/taskrunner/main.rs

mkdir -p "$source"
git archive "$commit" | tar -x -C "$source"
# Both builds share the target directory, the lock file and the profile, so that dependencies are compiled once.
cp Cargo.lock "$source"
export CARGO_PROFILE_DEV_DEBUG=${CARGO_PROFILE_DEV_DEBUG:-false}
# Cargo tells the two libraries apart only if their versions differ.
git show "$commit:Cargo.toml" | sed "s/^version = \"\(.*\)\"/version = \"\1-g$commit\"/" >"$source/Cargo.toml"
cat >>"$source/Cargo.toml" <<TOML

[[example]]
name = "$name"
path = '$(realpath "$program")'

[workspace]
TOML

cargo build --manifest-path "$source/Cargo.toml" --target-dir "$target" --features cli --example "$name" ${3:+--release} >&2
realpath "$target/${3:-debug}/examples/$name"
