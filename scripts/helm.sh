#!/usr/bin/env bash
# Installs Helm for the Kubernetes tests, in the minor version that deploy/check/go.mod locks: from conda-forge if the
# machine has micromamba, and otherwise built from that Go module. The machine's own Helm is left alone.
#
#   helm.sh FOLDER     leaves FOLDER/bin/helm
set -euo pipefail
export PATH=$PATH:/usr/local/go/bin

mkdir -p "${1:?a folder}/bin"
folder=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."

module=helm.sh/helm/v3
version=$(awk -v module="$module" '$1 == module { print substr($2, 2) }' deploy/check/go.mod)
minor=${version%.*}

[[ $("$folder/bin/helm" version --template '{{.Version}}.' 2>/dev/null) != "v$minor."* ]] || exit 0
rm -rf "$folder/helm" "$folder/bin/helm"
if command -v micromamba >/dev/null; then
    echo "helm: installing $minor from conda-forge" >&2
    micromamba create --quiet --yes --prefix "$folder/helm" --channel conda-forge "kubernetes-helm=$minor" >/dev/null
    ln -s ../helm/bin/helm "$folder/bin/helm"
else
    echo "helm: building $version" >&2
    GOBIN=$folder/bin go install -ldflags '-s -w' "$module/cmd/helm@v$version"
fi
