#!/usr/bin/env bash
# Installs what the tests need on a Debian 12 machine that has Rust (rustup), and the Python of .python-version as
# `python3`. Run as root. Does nothing, in a fraction of a second, when everything is there.
#
#   install-test-tools.sh [--bench | --deny | --fuzz | --seaweedfs | --vault]
#
# --bench adds the peers of the benchmark (Ceph, nbd-server), --deny cargo-deny, --fuzz cargo-fuzz, --seaweedfs that S3
# server, and --vault Vault.
set -euo pipefail
export PATH=$PATH:/usr/local/go/bin

# Clients and tools of the tests, by what they are for.
packages=(
    fio jq procps util-linux                       # load, JSON, process and mount tools
    libnbd-bin nbdkit qemu-utils                   # NBD clients, and servers to prove them on
    fuse3 e2fsprogs xfsprogs                       # file systems through nbdfuse and a loop device
    postgresql-15 postgresql-client-15             # PostgreSQL and pgbench
    nftables iproute2                              # cut networks
    prometheus                                     # promtool, checks /metrics
    qemu-system-x86 busybox-static cpio kmod       # a stock kernel as a client
    shellcheck                                     # scripts/lint.sh
    git ca-certificates xz-utils dash socat binutils curl
    nvme-cli nbd-client cryptsetup-bin dmsetup uuid-runtime
    strace tzdata                                  # what backups sync, and the time zones of schedules
    faketime fdisk                                 # wrong clocks, and disks with partitions
    udev systemd iputils-ping                      # the guide's rule, units and MTU check
    chromium chromium-driver fonts-inter           # the page of `ballastctl ui`
)
bench_packages=(ceph-mon ceph-mgr ceph-osd ceph-common nbd-server linux-perf)
# Where tools go that Debian does not have; /usr/local/bin gets links.
own=/usr/local/lib/ballast-tests

axe=4.14.2
cargo_deny=0.22.3
cargo_fuzz=0.13.2
cryptography=51.0.1
# These come from conda-forge, ready to run, so they follow its releases.
nextest=0.9.132
seaweedfs=4.18
vault=2.0.1
# Debian 12's Go is too old for csi-sanity and Kubernetes. This one is used unless the machine has one as new.
go_minor=27
go_toolchain=go1.27.5

# The conformance tests of CSI drivers, built from the Go module proxy.
csi_sanity=v5.7.0

log() { printf 'install-test-tools: %s\n' "$*"; }
fail() { log "$*" >&2; exit 1; }

missing_packages() {
    local state
    for package in "$@"; do
        state=$(dpkg-query -W -f='${db:Status-Status}' "$package" 2>/dev/null || true)
        [[ $state == installed ]] || echo "$package"
    done
}

install_packages() {
    local missing
    mapfile -t missing < <(missing_packages "$@")
    ((${#missing[@]})) || return 0
    log "installing ${missing[*]}"
    ((EUID == 0)) || fail "this needs root: apt-get install ${missing[*]}"
    # The tests run servers of their own: no package may start one here.
    mkdir -p /etc/postgresql-common
    [[ -e /etc/postgresql-common/createcluster.conf ]] ||
        echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf
    export DEBIAN_FRONTEND=noninteractive
    apt-get -qq update
    apt-get -qq install -y --no-install-recommends \
        -o Dpkg::Options::=--force-confold "${missing[@]}" </dev/null >/dev/null
}

# build_crate NAME VERSION [OPTION...]: without optimisation, which would take minutes and save a second.
build_crate() {
    log "building $1 $2"
    CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_INCREMENTAL=false \
        cargo install --quiet --locked --debug --force --version "$2" "${@:3}" "$1"
}

has_version() { [[ $(cargo "$1" --version 2>/dev/null) == "cargo-$1 $2"* ]]; }

has_conda() { command -v micromamba >/dev/null; }

# install_from_conda PACKAGE VERSION PROGRAM: without micromamba, the machine's own PROGRAM has to do, in any version.
install_from_conda() {
    if ! has_conda; then
        command -v "$3" >/dev/null || fail "Debian has no $1: install it, or micromamba"
        return
    fi
    if ! compgen -G "$own/$1/conda-meta/$1-$2-*.json" >/dev/null; then
        log "installing $1 $2 from conda-forge"
        rm -rf "${own:?}/$1"
        micromamba create --quiet --yes --prefix "$own/$1" --channel conda-forge "$1==$2" >/dev/null
    fi
    [[ /usr/local/bin/$3 -ef $own/$1/bin/$3 ]] || ln -sf "$own/$1/bin/$3" /usr/local/bin/
}

install_nextest() {
    has_version nextest "$nextest" && return
    if has_conda; then install_from_conda cargo-nextest "$nextest" cargo-nextest; fi
    # Another version in cargo's own folder would hide that one.
    has_version nextest "$nextest" || build_crate cargo-nextest "$nextest" --no-default-features
}

# For the second reader of backups. Debian's Python libraries are built for Debian's Python.
install_python() {
    local wanted
    wanted=$(<.python-version)
    [[ -x $own/python/bin/python3 && -d $own/python/lib/python$wanted/site-packages/cryptography-$cryptography.dist-info ]] && return
    [[ $(python3 --version) == "Python $wanted."* ]] || fail "python3 is not Python $wanted: put that first on the PATH"
    log "installing cryptography $cryptography for Python $wanted"
    python3 -m venv --clear "$own/python"
    "$own/python/bin/python3" -m pip install --quiet --disable-pip-version-check "cryptography==$cryptography"
}

has_go() {
    local minor
    minor=$(go env GOVERSION 2>/dev/null | sed -n 's/^go1\.\([0-9]*\).*/\1/p') || true
    ((${minor:-0} >= go_minor))
}

# Go's own toolchains are modules, so Debian's old Go can fetch a new one and check its sum.
install_go() {
    local module folder
    has_go && return
    install_packages golang-go
    log "installing $go_toolchain"
    module=golang.org/toolchain@v0.0.1-$go_toolchain.linux-$(/usr/bin/go env GOARCH)
    folder=$(GOFLAGS='' /usr/bin/go mod download -json "$module" | jq -er .Dir)
    rm -rf "$own/go"
    mkdir -p "$own"
    cp -r "$folder" "$own/go"
    # A module has no executable files, and no go.mod below its top.
    chmod -R +x "$own/go/bin" "$own/go/pkg/tool"
    find "$own/go" -name _go.mod -exec sh -c 'cp "$1" "${1%_go.mod}go.mod"' - {} \;
    ln -sf "$own/go/bin/go" /usr/local/bin/
    hash -r
    has_go || fail "$(command -v go) is too old and hides /usr/local/bin/go: take it off the PATH"
}

install_csi_sanity() {
    local module=github.com/kubernetes-csi/csi-test/v5 there=/usr/local/bin/csi-sanity
    # The line of the module itself: mod, path, version, sum.
    [[ ! -x $there ]] || [[ $(go version -m "$there" 2>/dev/null |
        awk -v m="$module" '$1 == "mod" && $2 == m { print $3 }') != "$csi_sanity" ]] || return 0
    log "building csi-sanity $csi_sanity"
    GOBIN=${there%/*} GOGC=400 GOFLAGS='-mod=mod -gcflags=all=-dwarf=false' go install "$module/cmd/csi-sanity@$csi_sanity"
}

# The accessibility checker, which Debian does not have. It is one file.
install_axe() {
    local work
    grep -qs "axe v$axe" "$own/axe.min.js" && return
    command -v npm >/dev/null || install_packages npm
    log "installing axe-core $axe"
    work=$(mktemp -d)
    npm pack --silent --pack-destination "$work" "axe-core@$axe" >/dev/null
    mkdir -p "$own"
    tar -xzf "$work/axe-core-$axe.tgz" -C "$own" --strip-components=1 package/axe.min.js
    rm -r "$work"
}

cd "$(dirname "${BASH_SOURCE[0]}")/.." # where pyenv finds .python-version
install_packages "${packages[@]}"
install_python
cd / # away from the project's toolchain file
install_nextest
install_go
install_csi_sanity
install_axe
case ${1:-} in
    '') ;;
    --bench) install_packages "${bench_packages[@]}" ;;
    --deny) has_version deny "$cargo_deny" || build_crate cargo-deny "$cargo_deny" --no-default-features ;;
    --fuzz)
        install_packages g++
        has_version fuzz "$cargo_fuzz" || build_crate cargo-fuzz "$cargo_fuzz"
        ;;
    --seaweedfs) install_from_conda seaweedfs "$seaweedfs" weed ;;
    --vault) install_from_conda vault "$vault" vault ;;
    *) log "there is no option $1" >&2; exit 2 ;;
esac
