#!/usr/bin/env bash
# Retakes the README's picture: the dashboard's page of an election, after its leader was killed.
# Needs the Chromium that tests/browser.sh installs. To skip the build, set TASKRUNNER to a binary's absolute path.
# If port 6390 is taken, set PORT.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

server=$(tests/servers.sh)
taskrunner=${TASKRUNNER:-target/debug/taskrunner}
# Builds the command as the tests do.
[ -n "${TASKRUNNER:-}" ] || cargo test --no-run --test local

work=$(mktemp -d)
trap 'for job in $(jobs -pr); do disown "$job"; kill -KILL "$job"; done; rm -rf "$work"' EXIT
port=${PORT:-6390}
export REDIS_URL=redis://127.0.0.1:$port

# Repeats a command until it succeeds.
wait_until() {
    local deadline=$((SECONDS + 60))
    until "$@" >/dev/null 2>&1; do
        if ((SECONDS > deadline)); then
            echo "$0: timed out waiting for: $*" >&2
            exit 1
        fi
        sleep 0.2
    done
}

start_candidate() { "$taskrunner" campaign --group invoices --name "$1" --format json >"$work/$1" & }
leads() { grep '"promoted"' "$work/$1"; }
has_standbys() { "$taskrunner" status --group invoices --check --min-standbys "$1"; }

"$server" --bind 127.0.0.1 --port "$port" --dir "$work" --appendonly yes >"$work/server" &
# Only the log proves that the port belongs to this server.
wait_until grep 'Ready to accept' "$work/server"
"$taskrunner" dashboard --no-auth --listen 127.0.0.1:0 >"$work/dashboard" &

start_candidate web-1
leader=$!
wait_until leads web-1
start_candidate web-2
wait_until has_standbys 1
disown "$leader"
kill -KILL "$leader"
wait_until leads web-2

# These join only now, so that the successor is always web-2.
start_candidate web-3
start_candidate web-4
wait_until has_standbys 2
# Makes the new term the longer one on the time line.
sleep 8

url=$(grep -o 'http://[0-9.:]*' "$work/dashboard")
options=(--headless --hide-scrollbars --disable-background-networking --user-data-dir="$work/profile")
# Chromium's sandbox does not work for root.
[ "$EUID" -ne 0 ] || options+=(--no-sandbox)
timeout 120 "${CHROMIUM:-chromium-headless-shell}" "${options[@]}" --window-size=1000,726 --force-device-scale-factor=2 \
    --screenshot=src/guide/dashboard.png "$url/election?group=invoices"
