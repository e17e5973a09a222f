#!/usr/bin/env bash
# The long tier: hours. Real processes with the long counts, Kubernetes, the packages, 10,000 new seeds of the
# simulator, every fuzz target for ten minutes. Ends with a summary.
#
#   test-long.sh [STAGE...]     processes, volumes, packages, simulator, fuzz (all)
#
# Environment: BALLAST_SIM_HOURS     simulate for so long instead
#              BALLAST_FUZZ_SECONDS  how long to fuzz each target (600)
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

logs=target/test-logs/long
fuzz_seconds=${BALLAST_FUZZ_SECONDS:-600}
stages=("$@")
((${#stages[@]})) || stages=(processes volumes packages simulator fuzz)
summary=() failed=0
mkdir -p "$logs"
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1

# stage NAME COMMAND...: a failed stage does not keep the others from running.
stage() {
    local name=$1 start=$SECONDS result=ok
    shift
    echo "== $name: $*"
    "$@" </dev/null >"$logs/$name.log" 2>&1 || { result=FAILED; failed=1; tail -n 60 "$logs/$name.log"; }
    echo "== $name: $((SECONDS - start)) s, $result"
    summary+=("$name: $result, $((SECONDS - start)) s, $logs/$name.log")
}

processes() {
    stage build cargo build --release --workspace --bins --locked
    stage processes env BALLAST_E2E_LONG=1 \
        cargo test --release -p ballast-e2e --locked --no-fail-fast -- --test-threads=1 --nocapture
    # Before Linux 6.10 the driver has to remove the paths of a lease that has ended.
    stage old-kernel env BALLAST_GUEST_KERNEL=6.1 \
        cargo test --release -p ballast-e2e --locked --test all vm::nvme -- --test-threads=1
    # What the tests measured: stalls and recovery times.
    grep -aE '(stall|ready after|resident).*[0-9]' "$logs/processes.log" || true
}

volumes() {
    stage volumes-build cargo build --release --locked -p ballast-daemon -p ballast-tools
    # A pool holds 4,096 replicas.
    stage volumes python3 benches/volumes.py --many 10000 --pools-per-node 3 --size-mib 512
    cat "$logs/volumes.log"
}

packages() {
    rm -rf target/package
    stage package scripts/package.sh
    stage tarball deploy/check/package.sh target/package/*.tar.gz
    stage deb deploy/check/package.sh target/package/*.deb
}

simulator() {
    stage sim-build cargo build --profile sim -p ballast-sim --bin simulate --locked
    # Other seeds than last time; a failed one prints the command that replays it.
    local first=$(($(date +%s) * 100))
    local seeds=(--seeds "$first..$((first + 10000))")
    [[ -z ${BALLAST_SIM_HOURS:-} ]] || seeds=(--hours "$BALLAST_SIM_HOURS" --first "$first")
    stage simulator target/sim/simulate "${seeds[@]}" --jobs "$(nproc)"
    stage simulator-nvme target/sim/simulate --nvme --seeds "$first..$((first + 1000))" --jobs "$(nproc)"
    stage stalled-volumes env BALLAST_SIM_VOLUMES=1000 \
        cargo test --profile sim -p ballast-sim --test all --locked disks_that_stall
    stage store-histories env BALLAST_STORE_SEEDS=3000 \
        cargo test -p ballast-raft-store --test all --locked snapshots::
    stage million-steps target/sim/simulate --seed "$(date +%s)" --steps 1000000 --limit 7200
}

fuzz() {
    local target
    cargo fuzz --version >/dev/null 2>&1 || stage fuzz-tool cargo install --quiet --locked cargo-fuzz
    for target in $(cargo +nightly fuzz list --fuzz-dir tests/fuzz); do
        stage "fuzz-$target" cargo +nightly fuzz run --fuzz-dir tests/fuzz "$target" -- -max_total_time="$fuzz_seconds"
    done
}

scripts/install-test-tools.sh
for name in "${stages[@]}"; do "$name"; done
echo
echo "long tier of $(git rev-parse --short HEAD), $(date -u +%F), $(nproc) cores:"
printf '  %s\n' "${summary[@]}"
exit "$failed"
