#!/usr/bin/env bash
# Kubernetes for the tests (tests/e2e/src/kubernetes.rs): its programs, from conda-forge or built from the Go module proxy, and
# the images that our manifests name, made of Debian's packages. No registry of images is asked. All of it is made once, until
# something that it is made from changes; the layer with our own programs is made each time.
#
#   kubernetes.sh FOLDER PROGRAMS [conformance | groups | velero]
#
# Needs root. Leaves FOLDER/bin and FOLDER/images; PROGRAMS is the folder with ballastd and the others.
# `conformance` adds Kubernetes' own storage tests, and stand-ins for the images that their pods name. `groups` does the
# same for the newer release that has its tests of group snapshots.
# `velero` adds that program, and stand-ins for its image and for that of its plugin for S3.
# A second run on the same FOLDER waits for the first.
set -euo pipefail
shopt -s inherit_errexit
export PATH=$PATH:/usr/sbin:/sbin:/usr/local/go/bin
# The same flags for all modules, which then share compiled packages. Without debug information, and with less garbage
# collection, the compiler needs less time.
export CGO_ENABLED=0 GOGC=400 GOFLAGS='-buildvcs=false -trimpath -gcflags=all=-dwarf=false'

mkdir -p "${1:?a folder}"/{bin,images,layers}
folder=$(realpath "$1")
programs=$(realpath "${2:?the folder of the programs}")
extra=${3:-}
cd "$(dirname "${BASH_SOURCE[0]}")/.."

kubernetes=v1.34.4
packages=(containerd runc containernetworking-plugins debootstrap tini openssl jq binutils iproute2 busybox-static)
parts=(etcd kube-apiserver kube-controller-manager kube-scheduler kubelet kubectl)
own=(ballastd ballastctl ballast-inspect ballast-backup ballast-csi ballast-operator)

log() { printf 'kubernetes: %s\n' "$*" >&2; }

# Held until this script and all that it started have ended.
lock_folder() {
    exec 9>"$folder/lock"
    flock --nonblock 9 && return
    log "waiting for another run in $folder"
    flock 9
}

install_packages() {
    dpkg -s "${packages[@]}" >/dev/null 2>&1 && return
    log "installing ${packages[*]}"
    apt-get -qq update >&2
    DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends "${packages[@]}" </dev/null >/dev/null
}

# build MODULE ARGUMENT...: a Go module of tests/e2e/kubernetes.
build() {
    log "building $1"
    (cd "tests/e2e/kubernetes/$1" && go build "${@:2}")
}

fetch_kubernetes() {
    local minor=${kubernetes%.*} part
    log "installing Kubernetes $minor from conda-forge"
    rm -rf "$folder/conda"
    micromamba create --quiet --yes --prefix "$folder/conda" --channel conda-forge \
        kubernetes-{server,node,client}="${minor#v}" 'etcd>=3.4.16' >/dev/null
    for part in "${parts[@]}"; do ln -sf "../conda/bin/$part" "$folder/bin/$part"; done
}

build_kubernetes() {
    local version="-X k8s.io/component-base/version" part
    build kube -o "$folder/bin/kube" -ldflags "-s -w $version.gitVersion=$kubernetes \
        $version.gitMajor=1 $version.gitMinor=$(cut -d . -f 2 <<<"$kubernetes")" .
    for part in "${parts[@]}"; do ln -sf kube "$folder/bin/$part"; done
}

# debian NAME SCRIPT: a layer with a whole Debian, after SCRIPT ran in it.
debian() {
    local layer=$folder/layers/$1.tar root=$folder/roots/$1
    log "Debian for $1"
    if [[ ! -e $folder/roots/plain ]]; then
        mkdir -p "$folder/roots"
        debootstrap --variant=minbase bookworm "$folder/roots/new" >"$folder/debootstrap.log"
        mv "$folder/roots/new" "$folder/roots/plain"
    fi
    cp -a "$folder/roots/plain" "$root"
    # The mounts are gone with their namespace.
    # shellcheck disable=SC2016
    unshare --mount --fork bash -euc '
        mount -t proc proc "$1/proc"
        mount --rbind /dev "$1/dev"
        DEBIAN_FRONTEND=noninteractive chroot "$1" bash -euc "$2"
        rm -rf "$1"/var/cache/apt/* "$1"/var/lib/apt/lists/*
    ' - "$root" "$2" </dev/null >"$folder/$1.log" 2>&1 || { tail -n 20 "$folder/$1.log" >&2; return 1; }
    tar -C "$root" --numeric-owner -cf "$layer.new" .
    mv "$layer.new" "$layer"
}

make_layers() {
    local wanted
    # Of a run that was interrupted.
    rm -rf "$folder/roots"
    # The packages of our own image.
    wanted=$(sed -n 's/.*--no-install-recommends \(.*\) \\$/\1/p' deploy/Containerfile)
    debian debian :
    debian ballast "apt-get update && apt-get install -y --no-install-recommends $wanted"
    debian postgres "$(cat tests/e2e/kubernetes/postgres.sh)"
    rm -rf "$folder/roots"
}

# image FILE NAMES ENTRYPOINT LAYER...: an archive as containerd imports it. NAMES has a name on each line.
image() {
    local file=$1 name=$2 entrypoint=$3 work layer sums=()
    shift 3
    work=$(mktemp -d "$folder/image.XXXXXX")
    for layer in "$@"; do
        ln "$layer" "$work/${#sums[@]}.tar"
        sums+=("sha256:$(sha256sum "$layer" | cut -d ' ' -f 1)")
    done
    jq -n --arg entrypoint "$entrypoint" '{
        architecture: "amd64", os: "linux",
        config: {
            Env: ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
            Entrypoint: (if $entrypoint == "" then null else [$entrypoint] end)
        },
        rootfs: {type: "layers", diff_ids: $ARGS.positional}
    }' --args "${sums[@]}" >"$work/config.json"
    jq -n --arg name "$name" --argjson layers "${#sums[@]}" \
        '[{Config: "config.json", RepoTags: ($name / "\n"), Layers: [range($layers) | "\(.).tar"]}]' >"$work/manifest.json"
    tar -C "$work" -cf "$work/image" manifest.json config.json $(seq -f '%g.tar' 0 $((${#sums[@]} - 1)))
    # A cluster that is starting may be reading the old one.
    mv "$work/image" "$file"
    rm -rf "$work"
}

# program_image PROGRAM NAME: one that has a single program of FOLDER/bin.
program_image() {
    tar -C "$folder/bin" -cf "$folder/layers/$1.tar" "$1"
    image "$folder/images/$1.tar" "$2" "/$1" "$folder/layers/$1.tar"
}

make_images() {
    local name program
    log "images"
    image "$folder/images/debian.tar" docker.io/library/debian:bookworm-slim "" "$folder/layers/debian.tar"
    image "$folder/images/postgres.tar" docker.io/library/postgres:17-bookworm /usr/local/bin/entrypoint \
        "$folder/layers/postgres.tar"
    program_image pause registry.k8s.io/pause:3.10
    while read -r name _; do
        program=${name##*/}
        program_image "${program%:*}" "$name"
    done < <(grep '^registry' deploy/check/sidecars.txt)
}

# Our own image: the layer with Debian's packages, and one with today's programs. Tests update to its second tag.
make_own_image() {
    local root=$folder/own
    mkdir -p "$root/usr/local/bin"
    (cd "$programs" && cp "${own[@]}" "$root/usr/local/bin/")
    strip "$root"/usr/local/bin/*
    tar -C "$root" --numeric-owner -cf "$folder/layers/own.tar" .
    image "$folder/images/ballast.tar" $'registry.example/ballast:0.3.0\nregistry.example/ballast:next' "" \
        "$folder/layers/ballast.tar" "$folder/layers/own.tar"
    rm -rf "$root"
}

# suite_image NAME PATTERN ENTRYPOINT LAYER...: stands in for the suite's images whose short name matches.
suite_image() {
    local names
    names=$("$folder/bin/$extra/suite.test" -list-images | grep -E "/($2):" | grep -v authenticated | sort -u)
    image "$folder/images/$extra-$1.tar" "$names" "${@:3}"
}

make_busybox_layer() {
    local root=$folder/busybox applet
    rm -rf "$root"
    install -D /bin/busybox "$root/bin/busybox"
    install -d -m 1777 "$root/tmp"
    for applet in $(/bin/busybox --list | grep -vx busybox); do ln -s busybox "$root/bin/$applet"; done
    tar -C "$root" -cf "$folder/layers/busybox.tar" .
    rm -rf "$root"
}

make_suite() {
    local layers=$folder/layers bin=$folder/bin/$extra
    build "$extra" -o "$bin/" -ldflags "-s -w" ./agnhost tool
    go test -C "tests/e2e/kubernetes/$extra" -c -vet=off -ldflags "-s -w" -o "$bin/suite.test" .
    make_busybox_layer
    tar -C "$bin" -cf "$layers/agnhost.tar" agnhost
    suite_image busybox busybox "" "$layers/busybox.tar"
    suite_image agnhost agnhost /agnhost "$layers/debian.tar" "$layers/agnhost.tar"
    # The storage tests use these two only for their shell and GNU dd.
    suite_image debian 'nginx|jessie-dnsutils' "" "$layers/debian.tar"
    suite_image pause pause /pause "$layers/pause.tar"
}

# velero_version MODULE: as tests/e2e/kubernetes/velero/go.mod locks it.
velero_version() {
    go list -C tests/e2e/kubernetes/velero -m -f '{{.Version}}' "github.com/vmware-tanzu/$1"
}

make_velero() {
    local layers=$folder/layers plugin=velero-plugin-for-aws version
    version=$(velero_version velero)
    build velero -o "$folder/bin/" -ldflags "-s -w -X github.com/vmware-tanzu/velero/pkg/buildinfo.Version=$version" tool
    tar -C "$folder/bin" -cf "$layers/velero.tar" velero
    image "$folder/images/velero.tar" "docker.io/velero/velero:$version" "" "$layers/debian.tar" "$layers/velero.tar"
    # A plugin's image runs before Velero's, and only copies its program for that.
    printf '#!/bin/sh\nexec cp /%s /target/\n' "$plugin" >"$folder/bin/copy-plugin"
    chmod 755 "$folder/bin/copy-plugin"
    tar -C "$folder/bin" -cf "$layers/$plugin.tar" "$plugin" copy-plugin
    image "$folder/images/$plugin.tar" "docker.io/velero/$plugin:$(velero_version "$plugin")" /copy-plugin \
        "$layers/debian.tar" "$layers/$plugin.tar"
}

make_cluster() {
    if command -v micromamba >/dev/null; then fetch_kubernetes; else build_kubernetes; fi
    build sidecars -o "$folder/bin/" -ldflags "-s -w" ./... tool
    make_layers
    make_images
}

# when_changed NAME FUNCTION SOURCE...: calls it, unless it has run on the same sources.
when_changed() {
    local sum
    sum=$(find scripts/kubernetes.sh "${@:3}" -type f -print0 | sort -z | xargs -0 sha256sum | sha256sum)
    [[ $(cat "$folder/$1.sum" 2>/dev/null) != "$sum" ]] || return 0
    "$2"
    echo "$sum" >"$folder/$1.sum"
}

lock_folder
install_packages
scripts/helm.sh "$folder"
when_changed cluster make_cluster tests/e2e/kubernetes/{kube,sidecars,postgres.sh} deploy/Containerfile deploy/check/sidecars.txt
case $extra in
    conformance | groups)
        when_changed "$extra" make_suite tests/e2e/kubernetes/{"$extra"/go.mod,conformance/{suite_test.go,agnhost}}
        ;;
    velero) when_changed velero make_velero tests/e2e/kubernetes/velero ;;
esac
make_own_image
