#!/usr/bin/env bash
# Runs the tests that measure time or take minutes, one at a time. Do not use the machine for anything else meanwhile.
#
#   tests/soak.sh                   everything
#   tests/soak.sh NAME...           some of it; each says how long it takes
#   tests/soak.sh --short           a short slice of everything, which a release requires
#   tests/soak.sh --short NAME...   some of those slices
#   tests/soak.sh --list            the names
#
# A random search that fails prints its seed. To repeat the run, set SIMULATION_SEED, QUEUE_MODEL_SEED, or CHAOS_SEED
# with CHAOS_SECONDS. CHAOS_DIR keeps the output of all processes.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The last release, and its data format.
read -r release _ format _ < <(tail -n 1 tests/releases.txt)

# Name, minutes on two cores (with the build that some need), and what it does.
list='
timing       8  deadlines, takeovers, handovers and stops, measured
failover    45  clusters, Sentinels and replicas whose primary is replaced, dies, stops or is cut off; installs haproxy
tasks        8  tasks while processes are killed and leaders change, and how late delayed, failed and periodic ones are
schedules    3  10,000 stored schedules through kills, deploys and edits, and under a Go leader
limits       6  order per key through kills, graceful stops and planned failovers, and a rate after all workers were away
dispatch     4  tasks in SQLite transactions, and coalescing keys, through kills and failovers; installs sqlite3
endings     15  every state, ending and feature of a task; also with unreadable payloads, refused commands and Lua 5.4
queue-model 10  random dispatches, failures, kills and deploys, compared with a model of the queue
replicas     5  `endings` and `queue-model` under Sentinel with a dead replica and failovers, and on a cluster with a distant one
chaos       15  random faults on one server, on Sentinel and on a cluster, judged from the history; needs Redis 7.0
maintenance  5  a cluster is resharded and replaced node by node with redis-cli, and nothing is lost or repeated
chaos-bugs  30  twelve planted bugs, each of which the judge of `chaos` must notice
shards       7  shards while processes join, stop, freeze, die and are cut off
monitoring   2  what proxies, Prometheus and other programs see; needs haproxy and prometheus, but for --short
problems    25  what `taskrunner problems` says about an ordinary month, a busy system with rolling deploys, and a blocked one
run         26  `taskrunner run` while its processes are killed, stopped and cut off, once per period, and on a schedule
cron        11  `taskrunner cron` on machines that are killed, broken, reloaded and rolled back, and 1,000 runs that race its checks
debian-cron  4  one crontab under the cron of Debian and under `taskrunner cron`, outside UTC; needs apt, and root or sudo
every        7  `every` has one success in each period, through kills, deploys, failures and wrong clocks; installs faketime
logins       7  `every` and tasks while tokens expire, with and without `valid_for`, on one server, on Sentinel and on a cluster
lockouts     8  a leader that cannot connect for its job makes way, but only for a standby that can
fenced       4  fences in Redis, Postgres and (but for --short) PgBouncer, MariaDB and SQLite, through kills, hangs and failovers; needs apt
relay       10  three relays of the guide keep their checkpoint through stops, kills, pauses, restarts of Redis and failovers
outages      9  three relays with default options through 200 outages of Redis, beside the last release; needs the git history
recipes      2  recipes of the guide with Postgres, ureq and tiny_http, and a program that exits in `on_demote`; needs apt
old-locks    3  rolling deploys from redis-py and (but for --short) rslock, and back; installs both
prefix       1  the server tests of the election again, under a lease prefix and its ACL
growth       1  threads, descriptors and memory through many changes of the leader
upgrade      4  the last release and this build in one group, rolled forward and back; needs the git history
released    14  the tests of the last release, and the examples in its docs, on this build; needs the git history
versions    32  the tests of a real server on Redis 6.2, 7.2 and 8.8, and Valkey 9.1; needs micromamba
windows      5  the library under Wine, alone and in a group with Linux; installs Wine and MinGW
simulation   7  three million leases in simulated worlds full of faults
models       9  every interleaving of the threads that share the proof of leadership
bugs         4  bugs planted on purpose, each of which a test must notice
mutants     60  changes to the pure code, each of which a test must notice; needs cargo-mutants
tools        1  tests of the test tools
loops       15  `tests/run.sh --all` with all rounds of its loops, and new random cases
speed        4  tasks a second, beside what plain Redis commands reach
benchmarks   8  builds every benchmark, and runs none
shop         2  the application of the guide (lints, tests and a deploy of two instances), and the tokio example
platforms    5  type checks for macOS, musl and Windows; needs rustup
features     6  a program that turns on other features of the dependencies; needs a network
static       5  `demo`, `run`, `cron` and TLS in a static binary; needs x86-64, and installs musl-tools and a Rust target
lowest       2  builds with the lowest version that Cargo.toml allows of each dependency; needs a network
'

fail() {
    printf 'tests/soak.sh: %s\n' "$*" >&2
    exit 2
}

soak() { cargo test --test soak -- --test-threads=1 --show-output "$@"; }

simulate() {
    cargo test --profile "$profile" --lib -- --include-ignored --test-threads=$((short ? 2 : 1)) "$@"
}

run() {
    case $1 in
    failover)
        if ((short)); then
            # This still has each kind of server and each fault. The tests mostly wait for their servers, so they run side by side.
            cargo test --test soak -- --test-threads=4 --show-output failover:: \
                --skip sentinels_whose_master_is_killed --skip cluster_whose_master_is_stopped --skip distant:: --skip haproxy:: \
                --skip stalls::
        else
            PATH=$PATH:/usr/sbin
            type -P haproxy >/dev/null || tests/scripts/install_packages.sh haproxy
            soak failover::
        fi
        ;;
    queue-model)
        QUEUE_MODEL_SEED=${QUEUE_MODEL_SEED:-$RANDOM$RANDOM} QUEUE_MODEL_SEQUENCES=${QUEUE_MODEL_SEQUENCES:-$((short ? 1 : 60))} \
            cargo test --test server -- --include-ignored tasks::model::
        ;;
    endings) cargo test --test server tasks::endings:: ;;
    replicas)
        QUEUE_MODEL_SEED=${QUEUE_MODEL_SEED:-$((short ? 1 : RANDOM))} QUEUE_MODEL_SEQUENCES=${QUEUE_MODEL_SEQUENCES:-$((short ? 1 : 10))} \
            cargo test --test server -- --test-threads=4 tasks::replicated::
        ;;
    dispatch)
        type -P sqlite3 >/dev/null || tests/scripts/install_packages.sh sqlite3
        soak dispatch:: $( ((!short)) || echo --skip sentinel_failovers)
        ;;
    fenced)
        soak fenced_writes::
        tests/scripts/check_fences.sh
        ;;
    recipes) tests/scripts/check_recipes.sh ;;
    old-locks)
        python3 -c 'import redis' 2>/dev/null || /usr/bin/python3 -c 'import redis' 2>/dev/null ||
            tests/scripts/install_packages.sh python3-redis
        if ((short)); then
            soak old_locks::
        else
            # The wrapper lints the program while it builds.
            RUSTC_WORKSPACE_WRAPPER=clippy-driver cargo rustc --locked --manifest-path tests/soak/old_locks/rslock/Cargo.toml \
                --target-dir target/rslock -- -D warnings
            RSLOCK_INSTANCE=$PWD/target/rslock/debug/rslock-instance \
                cargo test --test soak -- --include-ignored --show-output old_locks:: --skip new_instance
        fi
        ;;
    prefix)
        # The first of the skipped tests choose their own prefixes. Three start a task runner, and one lists a lease without a record.
        SOAK_FULL=0 TEST_LEASE_PREFIX=app: cargo test --test server -- --include-ignored election:: --skip lease_prefix:: \
            --skip groups_shows_each_kind --skip standbys_of_run_and_of_task_runners --skip leader_of_a_task_runner \
            --skip a_read_only_user_lists_the_groups
        ;;
    every)
        type -P faketime >/dev/null || tests/scripts/install_packages.sh faketime
        soak every::
        ;;
    timing | tasks | schedules | limits | lockouts | logins | relay | shards | problems) soak "$1::" --skip upgrade:: ;;
    # The three set-ups run side by side.
    chaos) cargo test --profile "$profile" --test soak -- --test-threads=3 --nocapture chaos:: --skip maintenance:: ;;
    maintenance) cargo test --test soak -- --nocapture chaos::maintenance:: ;;
    chaos-bugs) tests/scripts/plant_chaos_bugs.sh ;;
    cron)
        if ((!short)); then
            CRON_RELEASE=$(tests/scripts/build_against_release.sh "$release" taskrunner)
            export CRON_RELEASE
        fi
        soak cron::
        ;;
    outages)
        if ((!short)); then
            OUTAGES_RELEASE=$(tests/scripts/build_against_release.sh "$release" tests/soak/outages/instance.rs)
            export OUTAGES_RELEASE
        fi
        soak outages:: --skip tasks::
        ;;
    debian-cron)
        [ -e /usr/share/zoneinfo/Asia/Kathmandu ] || tests/scripts/install_packages.sh tzdata
        DEBIAN_CRON=$(tests/servers.sh --cron)
        export DEBIAN_CRON
        # Only root can mount, and cron changes its groups.
        local runner=()
        [ "$(id -u)" = 0 ] || runner=(--config "target.'cfg(unix)'.runner = ['sudo', '--preserve-env']")
        cargo test "${runner[@]}" --test soak -- --ignored --show-output cron::debian::
        ;;
    run) soak run_command:: ;;
    monitoring) soak monitoring:: $( ((!short)) || echo --skip haproxy --skip prometheus) ;;
    growth)
        SOAK_SECONDS=${SOAK_SECONDS:-$((short ? 5 : 60))} soak growth::
        # These check memory only with all their rounds.
        SOAK_FULL=1 cargo test --test local --test server -- --include-ignored come_and_go lost_leases_leave nobody_reads_any_channel
        ;;
    upgrade) tests/scripts/upgrade.sh ;;
    released) SOAK_FULL=0 tests/scripts/run_old_tests.sh ;;
    versions)
        local server servers skip only=() status=0
        servers=$(tests/servers.sh --all)
        ((!short)) || only=(election::store:: runner::leader:: one_leader:: fencing:: tasks::work::
            "formats::format_$format::server::" scripts::the_server check_tasks::it_passes_)
        while IFS= read -r server <&3; do
            # The other tests run on the system's server, which is a Redis 7 on Debian.
            [[ $short = 0 || $server != */redis-7.* ]] || continue
            printf '== %s\n' "${server##*/}"
            skip=(--skip simulation:: --skip properties:: --skip promtool_)
            if [[ $server = */redis-6.2.6 ]]; then
                # It lets scripts write in spite of min-replicas-to-write, so it cannot produce these tests' fault.
                skip+=(--skip too_few_replicas_to_write --skip recovery::a_fault_that_ --skip check::each_setting_that_)
            fi
            SOAK_FULL=0 REDIS_SERVER=$server cargo test --quiet --no-fail-fast --lib --test server -- \
                --include-ignored "${skip[@]}" "${only[@]}" || status=1
        done 3<<<"$servers"
        return "$status"
        ;;
    simulation)
        SIMULATED_LEASES=${SIMULATED_LEASES:-$((short ? 200000 : 3000000))} \
            SIMULATED_FAILOVERS=${SIMULATED_FAILOVERS:-$((short ? 10000 : 100000))} \
            EXPLORED_CHOICES=${EXPLORED_CHOICES:-$((short ? 1 : 2))} MODEL_SEQUENCES=${MODEL_SEQUENCES:-$((short ? 50 : 100))} \
            simulate --nocapture simulation:: --skip planted
        ;;
    models)
        # A short slice bounds the search, which then takes less time than an optimized build.
        ((!short)) || export LOOM_MAX_PREEMPTIONS=2
        RUSTFLAGS="--cfg loom" CARGO_TARGET_DIR=target/loom simulate --nocapture loom_models::
        ;;
    bugs) simulate planted simulation::stories ;;
    mutants)
        # A slice varies with the commit. In a directory of its own, so that no mutant is taken for the real program.
        local slice=()
        ((!short)) || slice=(--timeout 60 --shard "$((0x$(git rev-parse --short=6 HEAD) % 60))/60")
        SIMULATION_SEED=1 CARGO_TARGET_DIR=$PWD/target/mutants cargo mutants --output target "${slice[@]}"
        ;;
    tools) cargo test --test tools ;;
    loops) RUST_TEST_THREADS=2 tests/run.sh --all ;;
    speed) cargo bench --bench runner -- --check $( ((!short)) || echo --quick) ;;
    benchmarks)
        cargo bench --no-run --bench '*'
        cargo check --locked --manifest-path benches/peers/Cargo.toml --target-dir target/peers
        ;;
    windows) SOAK_FULL=0 tests/scripts/run_under_wine.sh ;;
    features) tests/scripts/check_features.sh ;;
    static) tests/scripts/check_static_binary.sh ;;
    shop) tests/scripts/check_shop.sh ;;
    platforms) tests/scripts/check_platforms.sh ;;
    lowest) tests/scripts/check_lowest_versions.sh ;;
    *) fail "there is no $1; tests/soak.sh --list has the names" ;;
    esac
}

short=0
while [[ ${1:-} = --* ]]; do
    case $1 in
    --short) short=1 ;;
    --list)
        printf '%s' "$list"
        exit
        ;;
    *) fail "unknown option $1; see the head of this file" ;;
    esac
    shift
done
export SOAK_FULL=$((!short))
# Many tests panic on purpose, and a first backtrace can hold up their threads for seconds.
export RUST_BACKTRACE=0
# A short slice takes less time than an optimized build.
profile=$( ((short)) && echo test || echo simulation)
[ "$#" -gt 0 ] || set -- $(awk '{ print $1 }' <<<"$list")

REDIS_SERVER=$(tests/servers.sh)
export REDIS_SERVER
failed=()
for name in "$@"; do
    about=$(awk -v name="$name" '$1 == name { minutes = $2; $1 = $2 = ""; print "about " minutes " min:" $0 }' <<<"$list")
    [ -n "$about" ] || fail "there is no $name; tests/soak.sh --list has the names"
    printf '== %s, %s\n' "$name" "$about"
    from=$SECONDS
    # In a shell of its own, which ends at the first command that fails; after `||` bash would go on.
    set +e
    (set -e && run "$name")
    [ "$?" -eq 0 ] || failed+=("$name")
    set -e
    printf '== %s took %d s\n' "$name" "$((SECONDS - from))"
done
[ "${#failed[@]}" -eq 0 ] || {
    printf '== failed: %s\n' "${failed[*]}"
    exit 1
}
