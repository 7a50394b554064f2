#!/usr/bin/env bash
# Plants bugs in a copy of the crate, one at a time, and checks that the chaos run's judge notices each.
#
#   tests/scripts/plant_chaos_bugs.sh [NAME...]
#
# Each bug gets up to half an hour of faults. The verdicts and histories stay in target/planted.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

fail() {
    printf 'tests/scripts/plant_chaos_bugs.sh: %s\n' "$*" >&2
    exit 1
}

REDIS_SERVER=$(tests/servers.sh)
export REDIS_SERVER CHAOS_SECONDS=${CHAOS_SECONDS:-1800} SOAK_FULL=1
out=$PWD/target/planted chosen=" $* " noticed=0
rm -rf "$out/source" && mkdir -p "$out/source"
cp -r Cargo.* README.md src tests benches "$out/source"
cd "$out/source"

# Takes the bug's name, the set-up, the expected verdict, a file, the correct code, and its replacement.
plant() {
    local name=$1 setup=$2 verdict=$3 file=$4 correct=$5 wrong=$6 text from found
    [[ $chosen = '  ' || $chosen = *" $name "* ]] || return 0
    text=$(<"$file")
    [[ $text = *"$correct"* ]] || fail "$file no longer has this code: $correct"
    printf '%s\n' "${text/"$correct"/"$wrong"}" >"$file"
    cargo test --no-run --test soak --target-dir "$out/build"
    rm -rf "${out:?}/$name" && mkdir "$out/$name"
    from=$SECONDS
    CHAOS_DIR=$out/$name cargo test --test soak --target-dir "$out/build" -- --nocapture "the_promises_hold_on_$setup" \
        >"$out/$name/verdict" 2>&1 || true
    printf '%s\n' "$text" >"$file"
    found=$(grep -E -m1 "^($verdict)" "$out/$name/verdict") || fail "$name was not noticed; see $out/$name/verdict"
    printf '%s was noticed after %d s: %s\n' "$name" "$((SECONDS - from))" "$found"
    noticed=$((noticed + 1))
}

plant lease-on-old-primary sentinel 'two leaders' src/election/store/redis/session/primary.rs \
    'SentinelProof::NotNeeded => return results,' '_ if true => return results, SentinelProof::NotNeeded => return results,'
plant dispatch-without-replicas sentinel 'lost durable task' src/runner/store/connection/confirming.rs \
    'result = connection.confirm(' 'let _ = connection.confirm('
plant unchecked-acknowledgement one_server 'early batch|miscounted batch|enqueued twice' src/runner/store/settle/end_runs.lua \
    'if row and row[2] == consumer and row[4] == deliveries then' 'row = {} do'
plant failed-job-keeps-lease one_server 'no working leader' src/election/rules/machine/leading.rs \
    'match *input {' 'match *input { Input::JobFailed { .. } => {}'
plant ignored-guards one_server 'two jobs' src/election/rules/machine.rs \
    'Step::new(self, now, job,' 'Step::new(self, now, UserCodeState { hold: None, ..job },'
plant unawaited-callbacks one_server 'two jobs: defaults' src/election/rules/machine.rs \
    'Step::new(self, now, job,' 'Step::new(self, now, UserCodeState { hold: job.hold.filter(|it| it.is_job()), ..job },'
plant skipped-demotion one_server 'out of order' src/election/runtime/callbacks/queue.rs \
    'pending.calls.remove(&term.place)' 'pending.calls.remove(&term.place).or(Some(Call::Promote(term.clone(), None)))'
plant release-after-failed-renewal one_server 'two jobs: (service|consumers)' src/election/rules/machine/releasing/clean_up.rs \
    '// Only a renewal from before the deadline' 'self.clean_up = None; //'
plant open-fence one_server 'stale write' src/election/store/redis/scripts/fenced_write.lua \
    'if tonumber(highest) > tonumber(token) then return highest end' ''
plant retry-frees-its-key one_server 'overtaken task' src/runner/store/limits/rules.lua \
    'numbers ~= ONE_AT_A_TIME then' 'numbers then'
plant hasty-reclaim one_server 'started over' src/runner/store/fetch/reclaim.lua \
    'tonumber(ARGV[3])' 'math.floor(ARGV[3] / 20)'
plant outage-is-a-crash one_server 'started over' src/runner/store/fetch/reclaim.lua \
    '(excused or 0)' '0'

[ "$noticed" -gt 0 ] || fail "no bug is called $*"
