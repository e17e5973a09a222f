#!/usr/bin/env bash
# Makes the README's picture of the page, from a cluster under load. Needs Chromium, curl, fio and jq.
#
# Environment: BALLAST_PROGRAMS  the folder with the programs (target/debug)
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
PATH=$(realpath "${BALLAST_PROGRAMS:-target/debug}"):$PATH
work=$(mktemp -d -p /var/tmp)
trap 'jobs -pr | xargs -r kill; wait; rm -r "$work"' EXIT

# await_line TEXT FILE: until the newest background process has written that.
await_line() {
    until grep -s "$1" "$2"; do
        kill -0 $! || { cat "$2" >&2; exit 1; }
        sleep 0.2
    done
}

# Events name the host that has asked, which is not to be in the picture.
ctl() { USER='admin' unshare --map-root-user --uts sh -c 'hostname workstation; exec ballastctl "$@"' - "$@" >/dev/null; }

# load VOLUME OPTION...
load() { fio --name="$1" --ioengine=nbd --thread --uri="$(jq -r '.nodes[0].nbd' "$work/data/dev.json")/$1" "${@:2}" >/dev/null; }

ballastd dev --data "$work/data" --nodes 4 --pool-size 2GiB --volume orders=512MiB >"$work/log" 2>&1 &
await_line 'keeps its data' "$work/log" >/dev/null
BALLAST_ENDPOINT=$(jq -r '.nodes[0].grpc' "$work/data/dev.json")
export BALLAST_ENDPOINT
for volume in search logs; do ctl volume create $volume --size 512MiB --prefer 1,2,3 --wait; done
for volume in orders search logs; do load $volume --rw=write --bs=1m --size=300m; done
ctl volume set logs --iops 3000
ctl snapshot create monday --volume orders
load orders --rw=randrw --rwmixread=70 --bs=8k --size=300m --iodepth=4 --rate_iops=900,350 --rate_process=poisson \
    --time_based --runtime=90 2>/dev/null &

ballastctl ui >"$work/ui" &
link=$(await_line token= "$work/ui" | tr -d ' ')
# The plots grow while a page is open.
look() { curl -fsSL --noproxy '*' -b "$work/cookies" -c "$work/cookies" "$1" >/dev/null; }
look "$link"
watch_for() { for _ in $(seq "$1"); do sleep 1 && look "${link%\?*}overview"; done; }
watch_for 53
# At the default rate, the move takes only some seconds.
ctl volume move search --from node-3 --to node-4
watch_for 3
link=$(grep token= "$work/ui" | tail -n 1 | tr -d ' ')
# Chromium's sandbox refuses root.
sandbox=()
((EUID)) || sandbox=(--no-sandbox)
chromium "${sandbox[@]}" --headless --disable-gpu --disable-background-networking --no-proxy-server --hide-scrollbars \
    --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' --user-data-dir="$work/chromium" \
    --window-size=1280,1010 --screenshot=docs/overview.png "$link" 2>"$work/chromium.log"
