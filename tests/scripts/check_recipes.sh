#!/usr/bin/env bash
# Lints and tests the guide's recipes in tests/soak/recipes, for `tests/soak.sh recipes`.
# Its arguments go to the tests.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

source tests/scripts/sql_packages.sh
use_unpacked

# The wrapper lints the package while it builds.
recipes() {
    RUSTC_WORKSPACE_WRAPPER=clippy-driver \
        cargo test --locked --manifest-path tests/soak/recipes/Cargo.toml --target-dir target "$@"
}

recipes --no-run
# `ureq` would otherwise send the tests' requests to a proxy that the environment names.
NO_PROXY=127.0.0.1 recipes -- "$@"
