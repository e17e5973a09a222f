#!/usr/bin/env bash
# The Helm chart reads the manifests, but only from its own folder, and Flux drops symbolic links. So it has copies.
#
#   chart.sh copy               renews deploy/helm/copies; run it after editing a manifest
#   chart.sh check              fails if a copy differs from its original
#   chart.sh package [FOLDER]   leaves ballast-VERSION.tgz in FOLDER (target/package); needs helm
set -euo pipefail
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
copies=$root/deploy/helm/copies

originals=(
    kubernetes/{rbac,ballastd,csidriver,csi-controller,csi-node,storageclasses}.yaml
    snapshots/{rbac,csi-snapshotter,snapshotclass}.yaml
    group-snapshots/{rbac,groupsnapshotclass}.yaml
    backups/worker.yaml
    snapshot-controller/{crds,controller}.yaml
    file-pools/ballastd.yaml
    prometheus/ballast-alerts.yaml
    grafana/ballast-{cluster,volume}.json
)

copy_to() {
    local file
    for file in "${originals[@]}"; do
        mkdir -p "$1/${file%/*}"
        {
            # JSON has no comments.
            [[ $file == *.json ]] || echo "# Made by scripts/chart.sh. Edit deploy/$file instead."
            cat "$root/deploy/$file"
        } >"$1/$file"
    done
}

check() {
    fresh=$(mktemp -d)
    trap 'rm -rf "$fresh"' EXIT
    copy_to "$fresh"
    diff -ru --no-dereference "$copies" "$fresh" >&2 && return
    echo "chart: the copies are out of date: run scripts/chart.sh copy" >&2
    return 1
}

case ${1:-} in
    copy) rm -rf "$copies"; copy_to "$copies" ;;
    check) check ;;
    package) check; helm package "$root/deploy/helm" --destination "${2:-$root/target/package}" ;;
    *) sed -n '2,/^set /s/^# \?//p' "${BASH_SOURCE[0]}"; exit 2 ;;
esac
