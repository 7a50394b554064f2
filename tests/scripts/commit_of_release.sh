#!/usr/bin/env bash
# Takes the name of a release, or any commit, and prints the abbreviated commit.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

commit=$(awk -v name="$1" '$1 == name { print $2 }' tests/releases.txt)
git rev-parse --quiet --verify --short "${commit:-$1}^{commit}" || {
    printf '%s is neither a release nor a commit of this repository; in a shallow clone, run: git fetch --unshallow\n' "$1" >&2
    exit 2
}
