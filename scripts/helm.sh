#!/usr/bin/env bash
# Installs Helm for the Kubernetes tests, in the major version that deploy/check/chart/go.mod locks: conda-forge's newest if the
# machine has micromamba, and otherwise built from that Go module. The machine's own Helm is left alone.
#
#   helm.sh FOLDER     leaves FOLDER/bin/helm
set -euo pipefail
export PATH=$PATH:/usr/local/go/bin

mkdir -p "${1:?a folder}/bin"
folder=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."

module=helm.sh/helm/v4
version=$(sed -n "s,.*$module v\([0-9.]*\).*,\1,p" deploy/check/chart/go.mod)
major=${version%%.*}

[[ $("$folder/bin/helm" version --template '{{.Version}}' 2>/dev/null) != "v$major."* ]] || exit 0
rm -rf "$folder/helm" "$folder/bin/helm"
if command -v micromamba >/dev/null; then
    echo "helm: installing $major from conda-forge" >&2
    micromamba create --quiet --yes --prefix "$folder/helm" --channel conda-forge "kubernetes-helm=$major" >/dev/null
    ln -s ../helm/bin/helm "$folder/bin/helm"
else
    echo "helm: building $version" >&2
    GOBIN=$folder/bin go install -ldflags '-s -w' "$module/cmd/helm@v$version"
fi
