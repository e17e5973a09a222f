#!/usr/bin/env bash
# Runs the tests, and installs what they need. Run as root on Debian 12. Stops at the first stage that fails, and ends with
# `N passed, N failed`. docs/internals/testing.md has the times.
#
#   test.sh                  the default tier
#   test.sh NAME...          these stages of it, or these slices of the long tier; `default` and `long` name all of each
#   test.sh changed [BASE]   the slices that the paths changed since the commit BASE (origin/main) call for
#   test.sh rotation         the slice whose turn it is at this commit, with fixed seeds
#   test.sh --list ...       only prints what the other arguments would run
#
# Environment: BALLAST_FIRST_SEED  where the simulator's and the fuzzer's new seeds begin (by the clock)
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/testing/one-build.sh
source scripts/testing/stage.sh
source scripts/testing/default.sh
source scripts/testing/slices.sh

export PATH=$PATH:/usr/sbin:/sbin:/usr/local/go/bin
export CARGO_TERM_COLOR=never CARGO_TERM_PROGRESS_WHEN=never RUST_BACKTRACE=1
# Property tests draw the same cases each time; without it, as `cargo test` runs them, new ones.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

refuse() { echo "test.sh: $*" >&2; exit 2; }

# The number of commits. A shallow clone always has the same number, so there the commit's hash decides.
turn() {
    if [[ $(git rev-parse --is-shallow-repository) == true ]]; then
        echo $((16#$(git rev-parse HEAD | cut -c 1-7)))
    else
        git rev-list --count HEAD
    fi
}

# Sets `plan` to the stages and slices that the arguments name.
make_plan() {
    local called_for
    plan=()
    (($#)) || set -- default
    while (($#)); do
        case $1 in
            default) plan+=("${default_stages[@]}") ;;
            long) plan+=("${slices[@]}") ;;
            rotation)
                plan+=("${slices[$(turn) % ${#slices[@]}]}")
                BALLAST_FIRST_SEED=${BALLAST_FIRST_SEED:-1000}
                ;;
            changed)
                (($# <= 2)) || refuse "\`changed\` takes one commit, and comes last"
                called_for=$(slices_since "${2:-origin/main}") ||
                    refuse "can't list the slices for the changes since ${2:-origin/main}: name an ancestor, as in \`changed main\`"
                mapfile -t -O "${#plan[@]}" plan < <(printf %s "$called_for")
                break
                ;;
            *)
                [[ " ${default_stages[*]} ${slices[*]} " == *" $1 "* ]] ||
                    refuse "there is no stage or slice $1. Stages: ${default_stages[*]}. Slices: ${slices[*]}"
                plan+=("$1")
                ;;
        esac
        shift
    done
}

case ${1:-} in
    -h | --help) sed -n '2,/^set /s/^# \?//p' scripts/test.sh; exit ;;
    --list) make_plan "${@:2}"; echo "${plan[*]}"; exit ;;
esac
make_plan "$@"
((${#plan[@]})) || { echo "The changed paths call for no slice."; exit; }
first_seed=${BALLAST_FIRST_SEED:-$(($(date +%s) * 100))}
begin_stages
for name in "${plan[@]}"; do
    [[ " ${default_stages[*]} " == *" $name "* ]] || await_background
    "run_${name//-/_}"
done
await_background
