# shellcheck shell=bash
# Runs one stage of scripts/test.sh with a log and a time limit, and counts its tests. Knows no stage by name.

logs=$PWD/target/test-logs
# No slice may take longer, so a stage that does has hung.
stage_seconds=2400
passed=0 failed=0 skipped=0 current=''

begin_stages() {
    mkdir -p "$logs"
    # A test that can't check anything on this machine adds a line.
    export BALLAST_SKIPPED=$logs/skipped
    : >"$BALLAST_SKIPPED"
    trap end_stages EXIT
    # Otherwise a run that is stopped would end with `0 failed`.
    trap 'exit 130' INT
    trap 'exit 143' TERM
}

end_stages() {
    local code=$?
    # `timeout` passes the signal on to all that its stage has started.
    jobs -pr | xargs -r kill 2>/dev/null || true
    wait
    sed 's/^/skipped: /' "$BALLAST_SKIPPED"
    skipped=$(wc -l <"$BALLAST_SKIPPED")
    if ((code)); then
        ((failed)) || failed=1
        echo "FAILED: ${current:-test.sh}; its output is in $logs"
    fi
    echo "== all: $SECONDS s"
    echo "$((passed - skipped)) passed, $failed failed, $skipped skipped"
}

# start_stage NAME COMMAND...: in the background, until `await_stage NAME`.
declare -A stage_pid stage_start
start_stage() {
    echo "== $1: ${*:2}"
    stage_start[$1]=$SECONDS
    timeout -k 10 "$stage_seconds" "${@:2}" </dev/null >"$logs/$1.log" 2>&1 &
    stage_pid[$1]=$!
}

await_stage() {
    local code=0
    current=$1
    wait "${stage_pid[$1]}" || code=$?
    if ((code)); then
        tail -n 200 "$logs/$1.log"
        # Last of all, because other programs may keep only the end of this output.
        grep -aE '^ +(FAIL|TIMEOUT|SIG[A-Z]+) \[|^test .* FAILED|^seed .*FAILED|^replay' "$logs/$1.log" | sort -u | tail -n 40 || true
    fi
    ((code != 124)) || echo "$1 did not end in $stage_seconds s"
    echo "== $1: $((SECONDS - stage_start[$1])) s, exit $code"
    return "$code"
}

# stage NAME COMMAND...
stage() {
    start_stage "$@"
    await_stage "$1"
}

# background NAME COMMAND...: a stage that gets only the time in which the following ones wait, until `await_background`.
in_background=()
background() {
    start_stage "$1" chrt --idle 0 "${@:2}"
    in_background+=("$1")
}

await_background() {
    local name
    for name in "${in_background[@]}"; do await_stage "$name"; done
    in_background=()
}

# check NAME COMMAND...: a stage that counts as one test.
check() {
    stage "$@"
    passed=$((passed + 1))
}

# test_stage NAME COMMAND...: a stage of nextest, cargo test or simulate. One that runs no test has failed.
test_stage() {
    local code=0 good bad
    stage "$@" || code=$?
    # nextest quotes the `test result` lines of failed tests, indented.
    read -r good bad < <(awk '
        /^ +Summary \[|^test result:|^[0-9]+ seeds passed/ {
            for (i = 2; i <= NF; i++) {
                if ($i ~ /^passed/) good += $(i - 1) == "seeds" ? $(i - 2) : $(i - 1)
                if ($i ~ /^(failed|timed)/) bad += $(i - 1)
            }
        }
        END { print good + 0, bad + 0 }' "$logs/$1.log")
    passed=$((passed + good)) failed=$((failed + bad))
    echo "== $1: $good tests pass"
    ((code == 0)) || return "$code"
    ((good > 0)) || { echo "$1 ran no test"; return 1; }
}
