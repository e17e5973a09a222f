#!/usr/bin/env bash
# Builds the image, and a package of the Helm chart whose default image it is. Pushes neither. Needs helm, and podman or
# docker.
#
#   image.sh NAME [FOLDER]     tags the image NAME:VERSION, and leaves ballast-VERSION.tgz in FOLDER (target/package)
set -euo pipefail
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")

fail() { echo "image: $*" >&2; exit 2; }

case ${1:-} in
    '' | -*) sed -n '2,/^set /s/^# \?//p' "${BASH_SOURCE[0]}"; exit 2 ;;
esac
name=$1 folder=${2:-$root/target/package}
[[ $name =~ ^[a-z0-9.-]+(:[0-9]+)?(/[a-z0-9._-]+)+$ ]] || fail "$name is no image's name: write REGISTRY/PATH, without a tag"
engine=$(command -v podman || command -v docker) || fail "install podman or docker"
command -v helm >/dev/null || fail "install helm"
"$root/scripts/chart.sh" check
version=$(sed -n 's/^appVersion: //p' "$root/deploy/helm/Chart.yaml")
commit=${BALLAST_COMMIT:-$(git -C "$root" rev-parse HEAD 2>/dev/null || true)}

"$engine" build --file "$root/deploy/Containerfile" --build-arg "BALLAST_COMMIT=$commit" --tag "$name:$version" "$root"

chart=$(mktemp -d)
trap 'rm -rf "$chart"' EXIT
cp -r "$root/deploy/helm/." "$chart"
sed -i "s|name: registry.example/ballast,|name: \"$name\",|" "$chart/values.yaml"
helm package "$chart" --destination "$folder"
echo "Next: ${engine##*/} push $name:$version"
