#!/usr/bin/env bash
# Retakes the README's screenshot from `taskrunner demo --dashboard`. Needs the Chromium that tests/browser.sh installs.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

server=$(tests/servers.sh)
# Builds the command as the tests do.
cargo test --no-run --test local

work=$(mktemp -d)
ln -s "$(realpath -s "$(type -P "$server")")" "$work/redis-server"
PATH=$work:$PATH target/debug/taskrunner demo --dashboard >"$work/log" &
demo=$!
trap 'rm -rf "$work"; kill "$demo"' EXIT

# The sample system needs some time to develop its problems.
sleep 50
url=$(sed -n 's/^Open //p' "$work/log")
timeout 120 "${CHROMIUM:-chromium-headless-shell}" --headless --no-sandbox --hide-scrollbars --user-data-dir="$work/profile" \
    --window-size=1240,932 --screenshot=src/guide/dashboard.png "${url:?the demo has not started}"
