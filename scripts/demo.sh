#!/usr/bin/env bash
# Builds Ballast, starts three nodes on this machine, kills one under load, checks every acknowledged write, and stays up
# until Ctrl-C, with a page for the browser. Needs Linux 5.15 and Rust, and no root.
#
#   demo.sh [FOLDER]     where the cluster keeps its 3 GiB of data (target/demo); a second run continues there
#
# Environment: BALLAST_PROGRAMS  a folder that has the programs already
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

step() { printf '\n== %s\n' "$*"; }
fail() { printf 'demo: %s\n' "$*" >&2; exit 1; }

case ${1:-} in
    -h | --help) sed -n '2,/^set /s/^# \?//p' "${BASH_SOURCE[0]}"; exit ;;
    -*) fail "there is no option $1: see --help" ;;
esac
target=$(realpath -m "${CARGO_TARGET_DIR:-$repository/target}")
data=$(realpath -m "${1:-$target/demo}")
programs=${BALLAST_PROGRAMS:-$target/debug}
work='' cluster='' restarted='' verify='' page=''

build() {
    command -v cargo >/dev/null || fail "cargo is missing: install Rust from https://rustup.rs"
    command -v cc >/dev/null || fail "the build needs a C compiler, and cc is missing: apt-get install gcc"
    step "Building (minutes the first time)"
    (
        cd "$repository"
        # shellcheck source=scripts/testing/one-build.sh
        source scripts/testing/one-build.sh
        cargo build --locked --target-dir "$target" -p ballast-daemon -p ballast-tools --bins
    )
}

clean_up() {
    [[ -z $verify ]] || kill "$verify" 2>/dev/null || true
    [[ -z $page ]] || kill "$page" 2>/dev/null || true
    [[ -z $restarted ]] || kill "$restarted" 2>/dev/null || true
    # `ballastd dev` stops the nodes of its folder.
    [[ -z $cluster ]] || kill "$cluster" 2>/dev/null || true
    wait
    rm -rf "$work"
    [[ -z $cluster ]] || echo "The cluster has stopped. Its data (3 GiB) stays in $data, until you delete that."
}

# field NAME NUMBER: that field of a node in dev.json.
field() { sed -n "s/^ *\"$1\": \"\?\([^\",]*\).*/\1/p" "$data/dev.json" | sed -n "$2p"; }

start_cluster() {
    step "Starting three nodes in $data"
    touch "$work/cluster.log"
    "$programs/ballastd" dev --data "$data" --pool-size 1GiB \
        --volume demo=256MiB --volume leased=256MiB --volume check=64MiB >>"$work/cluster.log" 2>&1 &
    cluster=$!
    until grep -q 'keeps its data' "$work/cluster.log"; do
        kill -0 "$cluster" 2>/dev/null || { cluster=''; fail "the cluster did not start: $(<"$work/cluster.log")
To start afresh, delete $data, or give another folder: scripts/demo.sh FOLDER"; }
        sleep 0.2
    done
    grep '^  node ' "$work/cluster.log"
    export BALLAST_ENDPOINT
    BALLAST_ENDPOINT=$(field grpc 2)
}

# await_writes COUNT: reads what ballast-verify reports until so many more writes are acknowledged. Sets `writes`.
await_writes() {
    local line wanted=$((writes + $1))
    while ((writes < wanted)); do
        read -r line <&"$events" || fail "ballast-verify ended: ${last:-it printed nothing}"
        last=$line
        [[ ! $line =~ \"writes\":([0-9]+) ]] || writes=${BASH_REMATCH[1]}
    done
}

kill_under_load() {
    local writes=0 last='' stop events line pid report=''
    mkfifo "$work/stop" "$work/events"
    step "Writing to the volume \"check\", which has a replica on each node, through node 1"
    "$programs/ballast-verify" --until-stdin-closes "$(field nbd 1)/check" "$(field nbd 2)/check" "$(field nbd 3)/check" \
        <"$work/stop" >"$work/events" &
    verify=$!
    exec {stop}>"$work/stop" {events}<"$work/events"
    await_writes 3000
    echo "$writes writes are acknowledged."
    step "Killing node 1 with SIGKILL, while writes are in flight"
    pid=$(field pid 1)
    kill -KILL "$pid"
    until [[ $last == *'"event":"lost"'* ]]; do
        read -r last <&"$events" || fail "ballast-verify ended before it lost its connection"
        [[ ! $last =~ \"writes\":([0-9]+) ]] || writes=${BASH_REMATCH[1]}
    done
    await_writes 3000
    echo "The other two nodes carry on: $writes writes are acknowledged."
    step "Reading everything back"
    exec {stop}>&-
    while read -r line <&"$events"; do [[ $line == *'"event":"progress"'* ]] || report=$line; done
    wait "$verify" || fail "the check failed: $report"
    verify=''
    [[ $report =~ \"longest_stall_ms\":([0-9]+) ]] || fail "ballast-verify left no report: $report"
    echo "Every block holds its last acknowledged write. The longest pause was ${BASH_REMATCH[1]} ms."
}

restart_node() {
    local end=$((SECONDS + 120))
    step "Starting node 1 again; it catches up by itself"
    "$programs/ballastd" dev-node --data "$data" --id 1 >>"$data/node-1/log" 2>&1 &
    restarted=$!
    until "$programs/ballastctl" status --exit-code >"$work/status" 2>&1; do
        ((SECONDS < end)) || fail "the cluster is not healthy: $(<"$work/status")"
        sleep 0.5
    done
    cat "$work/status"
}

start_page() {
    BALLAST_ENDPOINT=$(field grpc 1),$(field grpc 2),$(field grpc 3) "$programs/ballastctl" ui &
    page=$!
}

say_how_to_connect() {
    local lease
    # An earlier run may have left the lease with another host.
    lease=$("$programs/ballastctl" volume attach leased --host demo-host --force --reason demo --yes)
    step "The cluster stays up until Ctrl-C"
    cat <<END

By NBD, the volume "demo" is open to any client, on any node:

  qemu-io -f raw -c 'write -P 0x5a 0 1M' -c 'read -P 0x5a 0 1M' $(field nbd 1)/demo

By NVMe/TCP, the volume "leased" becomes a device of this machine (as root, with nvme-cli):

  $(sed -n 's/^By NVMe: *//p' <<<"$lease")

Administration:

  $(printf %q "$programs/ballastctl") --endpoint $BALLAST_ENDPOINT volume list

To lose node 2, and to bring it back:

  kill -KILL $(field pid 2)
  $(printf '%q dev-node --data %q' "$programs/ballastd" "$data") --id 2

END
}

[[ -n ${BALLAST_PROGRAMS:-} ]] || build
work=$(mktemp -d)
trap clean_up EXIT
trap 'exit 0' HUP INT TERM
start_cluster
kill_under_load
restart_node
say_how_to_connect
start_page
wait "$cluster"
