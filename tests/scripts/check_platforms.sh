#!/usr/bin/env bash
# Type-checks what the tests do not build: all features and the quick tests for macOS, each set of features for musl, and the
# library with the README's programs for Windows, where `cli` must give one error. Needs rustup for the targets.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# With a directory of its own, it can run beside other builds.
export CARGO_TARGET_DIR=$PWD/target/platforms
macos=aarch64-apple-darwin musl=x86_64-unknown-linux-musl windows=x86_64-pc-windows-gnu
readme=(--example election --example tasks)

rustup target add "$macos" "$musl" "$windows"

# Takes a target and arguments for `cargo check`. A warning is an error.
check() {
    # The build script of ring needs a C compiler for the target. Cargo skips it if a setting has the script's `links` name.
    local ring
    ring=$(cargo pkgid ring | sed 's/.*@//' | tr . _)
    cargo check --locked --target "$@" \
        --config "target.$1.ring_core_${ring}_.rustc-link-lib=[]" --config "target.$1.rustflags=['-Dwarnings']"
}

# With this profile, `--lib` means the unit tests. The other programs need the plain library, so that is checked too.
check "$macos" --all-features --profile test --lib --bins --test local --test compat --test server "${readme[@]}"
for features in '' runner cli; do
    check "$musl" --features "$features"
done

for features in '' runner tls; do
    check "$windows" --lib --features "$features"
done
# A program that only elects does not assemble the queue's scripts.
out=$(check "$windows" --lib --message-format json | sed -n 's|.*"out_dir":"\([^"]*/taskrunner/[^"]*\)".*|\1|p')
[[ -d $out/lua/election && ! -e $out/lua/runner ]] || {
    printf "tests/scripts/check_platforms.sh: expected the election's scripts, but not the queue's, in %s\n" "$out" >&2
    exit 1
}
check "$windows" --features runner,tls --test windows "${readme[@]}"
output=$(check "$windows" --lib --features cli 2>&1) || true
[[ $output = *'the command line needs Linux or macOS'*'due to 1 previous error'* ]] || {
    printf '%s\ntests/scripts/check_platforms.sh: expected a single error for Windows\n' "$output" >&2
    exit 1
}
