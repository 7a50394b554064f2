#!/usr/bin/env bash
# Drives headless Chromium through the dashboard. Installs Debian's Chromium if there is no chromedriver on the PATH.
#
#   tests/browser.sh             all browser tests
#   tests/browser.sh FILTER...   those whose path contains one of the filters

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if ! type -P chromedriver >/dev/null && ! tests/scripts/install_packages.sh chromium-driver chromium-headless-shell; then
    echo "$0: install Chromium or Chrome, and put its chromedriver on the PATH" >&2
    exit 1
fi
REDIS_SERVER=$(tests/servers.sh)
# The headless shell needs less CPU than the full browser, which chromedriver finds by itself.
CHROMIUM=${CHROMIUM:-$(type -P chromium-headless-shell || true)}
export REDIS_SERVER CHROMIUM
cargo test --test browser -- --test-threads=3 "$@"
