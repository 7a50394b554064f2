#!/usr/bin/env bash
# Checks the guide's application, and runs two instances of it through an order, the nightly task and a deploy.
# Then hands the job of the tokio example over.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

server=$(tests/servers.sh)
export CARGO_TARGET_DIR=$PWD/target
shop() { cargo "$1" --manifest-path src/guide/shop/Cargo.toml "${@:2}"; }
shop fmt --check
# The library's own lint settings are not for an application.
CLIPPY_CONF_DIR=/ shop clippy --locked --all-targets -- -D warnings
shop test --locked
shop build --locked --bins --examples
# The tests have built the command with these features.
cargo test --no-run --test local

work=$(mktemp -d) pids=()
trap '{ kill -9 "${pids[@]}"; wait; } 2>/dev/null || true; rm -rf "$work"' EXIT

# Repeats a command until it succeeds.
await() {
    local end=$((SECONDS + 30))
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { echo "timed out: $*"; tail -n 20 "$work"/*.log; exit 1; }
        sleep 0.1
    done
}
logs() { await grep -qE "$2" "$work/$1.log"; }
start() { "${@:2}" >"$work/$1.log" 2>&1 & pids+=($!); }

start webhook python3 -u -c '
import http.server as http
class Handler(http.BaseHTTPRequestHandler):
    def do_PUT(self): self.send_response(204); self.end_headers()
server = http.HTTPServer(("127.0.0.1", 0), Handler)
print("port", server.server_port)
server.serve_forever()'
logs webhook '^port [0-9]+$'
free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
port=$(free_port) report_port=$(free_port)
reports() { timeout 5 cat <"/dev/tcp/127.0.0.1/$report_port" | grep -x "$1 cents"; }
SHOP_WEBHOOK=127.0.0.1:$(awk '/^port/ { print $2 }' "$work/webhook.log")
export REDIS_URL=redis://127.0.0.1:$port SHOP_DATABASE=$work/shop.db SHOP_WEBHOOK SHOP_REPORT=127.0.0.1:$report_port

# An order needs no Redis.
target/debug/shop order ada@example.com 1250
start redis "$server" --bind 127.0.0.1 --port "$port" --save '' --dir "$work"
logs redis 'Ready to accept'
start old target/debug/shop serve
old=$!
logs old 'task then-[0-9a-f]+: announced order 1$'
await reports 0

start new target/debug/shop serve
new=$!
await target/debug/taskrunner status --group shop-relay --check --min-standbys 1
kill -TERM "$old"
wait "$old"
logs old 'no longer relays: stopped'
target/debug/shop order grace@example.com 500
logs new 'announced order 2$'
await target/debug/taskrunner queue schedules run add-up --group shop
logs new 'sales are 1750 cents'
# Both instances use one port, which the old one must have closed before the new one started.
await reports 1750
if grep 'leader work failed' "$work/new.log"; then exit 1; fi
kill -TERM "$new"
wait "$new"
[ "$(grep -c 'PUT /orders/' "$work/webhook.log")" -eq 2 ]
echo 'the shop works'

start leader target/debug/examples/async_job
leader=$!
logs leader 'sending the invoices'
start standby target/debug/examples/async_job
standby=$!
await target/debug/taskrunner status --group invoices --check --min-standbys 1
kill -TERM "$leader"
logs standby 'sending the invoices'
grep 'cleaned up' "$work/leader.log"
wait "$leader"
kill -TERM "$standby"
wait "$standby"
echo 'the tokio example works'
