#!/usr/bin/env bash
# Runs a command, and stops some of its processes for 120 ms every 0.8 s, as a busy machine would. Needs Linux and ps.
#
#   tests/stall.sh campaign tests/soak.sh --short failover    stalls the candidates
#   tests/stall.sh . tests/soak.sh --short chaos              stalls the tests and their servers, too
#
# The first argument is a regular expression for command lines. Only the command and its descendants are stopped.

set -euo pipefail

fail() {
    printf 'tests/stall.sh: %s\n' "$*" >&2
    exit 2
}

# Prints the ids of this script's descendants that match the pattern. Takes a process to leave out, with its descendants.
find_targets() {
    ps -e -ww -o pid=,ppid=,args= | PATTERN=$pattern awk -v root=$$ -v spared="$1" '
        { pid = $1; parents[pid] = $2; sub(/^ *[0-9]+ +[0-9]+ /, "") }
        $0 ~ ENVIRON["PATTERN"] && pid != root { matches[pid] }
        END {
            for (pid in matches) {
                ancestor = pid
                while (ancestor in parents && ancestor != root && ancestor != spared) ancestor = parents[ancestor]
                if (ancestor == root) print pid
            }
        }'
}

# Whether a test has stopped this process, too. The second SIGSTOP then stays pending.
is_frozen_by_test() {
    local status= stopped=$'State:\tT.*ShdPnd:\t([0-9a-f]+)'
    read -r -d '' status <"/proc/$1/status"
    [[ $status =~ $stopped ]] && ((0x${BASH_REMATCH[1]} >> (sigstop - 1) & 1))
}

# Stalls until it gets a signal or the script has ended. It always finishes a stall, so that no process stays stopped.
stall_repeatedly() {
    local self=$BASHPID is_done=0 count=0 targets pid
    trap is_done=1 HUP INT TERM
    while sleep 0.68 && ((!is_done)) && [ -d "/proc/$$" ]; do
        targets=$(find_targets "$self")
        [ -n "$targets" ] || continue
        # A process can end at any time.
        kill -STOP $targets 2>/dev/null || true
        sleep 0.12 || true
        for pid in $targets; do
            is_frozen_by_test "$pid" || kill -CONT "$pid" || true
        done 2>/dev/null
        ((++count))
    done
    ((count > 0)) || fail "no process was stalled; check the pattern: $pattern"
    printf '== %d stalls\n' "$count"
}

[ "$#" -ge 2 ] || fail "expected a pattern and a command; see the head of this file"
pattern=$1 sigstop=$(kill -l STOP) status=0

stall_repeatedly &
staller=$!
"${@:2}" || status=$?
kill "$staller"
wait "$staller"
exit "$status"
