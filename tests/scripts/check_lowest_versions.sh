#!/usr/bin/env bash
# Checks that the library and the command line build with the lowest version that Cargo.toml allows of each dependency.
# It needs a network.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# A copy without the tests, since their dependencies would raise the versions.
copy=target/lowest
mkdir -p "$copy"
ln -sf ../../src ../../README.md "$copy"
awk '/^\[/ { is_for_tests = /^\[(.*dev-dependencies|profile\..*|\[(test|bench|example)\])\]/ } !is_for_tests' Cargo.toml >"$copy/Cargo.toml"
printf '\n[workspace]\n' >>"$copy/Cargo.toml"
cd "$copy"

# Stable Cargo has this option only with the variable. It also fails if one dependency needs a later version of another.
rm -f Cargo.lock
RUSTC_BOOTSTRAP=1 cargo generate-lockfile -Z direct-minimal-versions
cargo check --locked --all-features
