#!/usr/bin/env bash
# Builds tests/windows and the README's programs for Windows, and runs them under Wine. It installs Wine and
# MinGW if they are missing. Arguments go to the tests.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

windows=x86_64-pc-windows-gnu
target=${CARGO_TARGET_DIR:-$PWD/target}
REDIS_SERVER=$(tests/servers.sh)
export REDIS_SERVER WINDOWS_PROGRAMS=$target/windows/programs
# A Wine installation of its own, which downloads neither Mono nor Gecko and adds no menu entries.
export WINEPREFIX=$target/windows/wine WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='

type -P wine >/dev/null || tests/scripts/install_packages.sh wine wine64
type -P x86_64-w64-mingw32-gcc >/dev/null || tests/scripts/install_packages.sh gcc-mingw-w64-x86-64-win32
rustup target add "$windows"

mkdir -p "$WINDOWS_PROGRAMS" "$WINEPREFIX"
tests=$(cargo build --target "$windows" --features runner,tls --test windows --example election --example tasks \
    --message-format json-render-diagnostics | sed -n 's|.*"executable":"\([^"]*/out/windows-[^"]*\)".*|\1|p')
cp "$tests" "$WINDOWS_PROGRAMS/tests.exe"
cp "$target/$windows"/debug/examples/{election,tasks}.exe "$WINDOWS_PROGRAMS"
x86_64-w64-mingw32-gcc -shared -o "$WINDOWS_PROGRAMS/bcryptprimitives.dll" tests/windows/bcryptprimitives.c

# Wine's server stays up between the programs. Stopping it ends the processes of this installation, and no others.
trap 'wineserver --kill || true' EXIT
wineserver --persistent 2>"$target/windows/wineserver.log"
timeout 10m wine wineboot --init

status=0
timeout 10m wine "$WINDOWS_PROGRAMS/tests.exe" --test-threads=4 --include-ignored --skip instance:: "$@" || status=1
cargo test --test windows -- --test-threads=1 --show-output "$@" || status=1
exit "$status"
