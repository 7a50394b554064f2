#!/usr/bin/env bash
# Tests the library in a program that turns on other features of its dependencies, which Cargo then turns on for us too.
# It needs a network. Arguments go to the tests.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

REDIS_SERVER=$(tests/servers.sh)
export REDIS_SERVER

# A package of its own, so that no other test gets these features.
package=target/features
mkdir -p "$package/zones"
cp Cargo.lock "$package"
cd "$package"
cat >Cargo.toml <<'TOML'
[package]
name = "features"
edition = "2024"

[workspace]

[[test]]
name = "features"
path = "../../tests/features.rs"

[dependencies]
croner = { version = "5", features = ["serde"] }
jiff = { version = "1", features = ["logging", "serde"] }
log = { version = "0.4", features = ["kv", "max_level_off", "std"] }
rand = { version = "0.10", features = ["serde", "unbiased"] }
redis = { version = "1", features = ["ahash", "bytes", "cache-aio", "cluster-async", "hashbrown", "json", "sentinel", "tokio-rustls-comp", "uuid"] }
rustix = { version = "1", features = ["use-libc"] }
# With its default provider beside ours, rustls cannot choose one by itself.
rustls = { version = "0.23", features = ["brotli", "zlib"] }
serde = { version = "1", features = ["rc"] }
serde_json = { version = "1", features = ["arbitrary_precision", "preserve_order", "unbounded_depth"] }
taskrunner = { path = "../.." }
tempfile = "3"
uuid = { version = "1", features = ["fast-rng", "serde", "v4", "v7"] }

[profile.dev]
debug = false
TOML

# More trait implementations can make a type ambiguous, also in a program that only elects.
cargo check --package taskrunner --package features
TZDIR=$PWD/zones cargo test --features taskrunner/runner,taskrunner/tls -- "$@"
