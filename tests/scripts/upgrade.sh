#!/usr/bin/env bash
# Runs the tests in tests/soak/upgrade with the last release in tests/releases.txt. Its arguments go to the test program.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

release=$(awk '/^[^#]/ { name = $1 } END { print name }' tests/releases.txt)
UPGRADE_COMMIT=$(tests/scripts/commit_of_release.sh "$release")
UPGRADE_INSTANCE=$(tests/scripts/build_against_release.sh "$release" tests/soak/upgrade/instance/mod.rs)
UPGRADE_README=$(tests/scripts/build_against_release.sh "$release" src/guide/examples/election.rs)
export UPGRADE_COMMIT UPGRADE_INSTANCE UPGRADE_README

# These tests mostly wait and measure no time, so they run side by side.
cargo test --test soak -- --test-threads=3 --show-output upgrade:: "$@"
