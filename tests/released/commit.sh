#!/usr/bin/env bash
# Prints the abbreviated commit of a release. This is the only record of it, since a copy of the repository may lack tags.
#
#   tests/released/commit.sh RELEASE
#
# A release is named by its version, or before 0.1.1 by its commit. Any other commit is accepted, too.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

case ${1:?usage: tests/released/commit.sh RELEASE} in
0.1.1) commit=7c8002b9 ;;
0.1.2) commit=2bcfea3c ;;
0.1.3) commit=89a05bc3 ;;
0.1.4) commit=27406d33 ;;
*) commit=$1 ;;
esac

git rev-parse --quiet --verify --short "$commit^{commit}" || {
    printf '%s is neither a release nor a commit of this repository; in a shallow clone, run: git fetch --unshallow\n' "$1" >&2
    exit 2
}
