#!/usr/bin/env bash
# Checks that the tests can reuse every crate of the README's demo. Cargo compiles a crate again if its features differ.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

crates() { cargo tree --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u; }

of_demo=$(crates --features cli --edges no-dev)
of_tests=$(crates)
if grep -vxF "$of_tests" <<<"$of_demo"; then
    echo 'the tests turn on more features of these crates; add those to the feature `cli` in Cargo.toml' >&2
    exit 1
fi
