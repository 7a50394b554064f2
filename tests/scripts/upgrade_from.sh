#!/usr/bin/env bash
# Takes a release, and runs the tests in tests/soak/upgrade with it. Further arguments go to the test program.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

releases=$(awk '/^[^#]/ { print $1 }' tests/releases.txt)
root=${CARGO_TARGET_DIR:-target}/releases/instance.rs
export UPGRADE_RELEASE=$1 UPGRADE_PROGRAM UPGRADE_INSTANCE UPGRADE_README

# The release can compile only the programs up to its own. Its instances run the last of those.
mkdir -p "${root%/*}"
echo '//! An instance of the upgrade tests.' >"$root"
for name in $(sed "/^$1$/q" <<<"$releases" | tr . _); do
    file=$PWD/tests/soak/upgrade/release_$name.rs
    [ -f "$file" ] || continue
    UPGRADE_PROGRAM=release_$name
    printf '#[allow(dead_code)] #[path = "%s"] mod %s;\n' "$file" "$UPGRADE_PROGRAM"
done >>"$root"
printf 'use %s::main;\n' "$UPGRADE_PROGRAM" >>"$root"

UPGRADE_INSTANCE=$(tests/scripts/build_against_release.sh "$1" "$root")
[ "$1" != "$(tail -n 1 <<<"$releases")" ] || UPGRADE_README=$(tests/scripts/build_against_release.sh "$1" src/guide/examples/election.rs)
# These tests mostly wait and measure no time, so they run side by side.
cargo test --test soak -- --test-threads=3 --show-output upgrade:: "${@:2}"
