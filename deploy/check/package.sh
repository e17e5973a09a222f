#!/usr/bin/env bash
# Tries what scripts/package.sh made, as docs/guide/install.md says, in a network of its own. Needs root.
#
#   package.sh FILE.tar.gz    its programs run in a root file system that has nothing else, not even a C library
#   package.sh FILE.deb       installed, started by systemd, updated and removed in a new Debian
#
# Environment: BALLAST_PEER  the host in the node's `peer` (storage.test, a name that /etc/hosts has there)
set -euo pipefail
export PATH=$PATH:/usr/sbin:/sbin

file=$(realpath "${1:?a tarball or a Debian package}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
config=/etc/ballast/ballastd.toml
mkdir -p target
root=$(mktemp -d "$PWD/target/package-root.XXXXXX")
chmod 755 "$root"
# The first process in there, whose end is that of all others, and the control groups of a system that was booted.
first='' groups=()

clean_up() {
    [[ -z $first ]] || kill -9 "$first" 2>/dev/null || true
    jobs -p | xargs -r kill 2>/dev/null || true
    wait
    ((${#groups[@]} == 0)) || find "${groups[@]}" -depth -type d -delete
    rm -rf --one-file-system "$root"
}
trap clean_up EXIT

fail() { echo "FAILED: $*" >&2; exit 1; }
inside() { timeout 120 nsenter --target "$first" --all --root --wd "$@"; }
unit() { inside systemctl show --value --property "$1" ballastd; }
unit_is() { [[ $(unit "$1") == "$2" ]]; }

await() {
    local end=$((SECONDS + 90)) said
    until said=$("$@" 2>&1); do
        ((SECONDS < end)) || fail "$*: $said"
        sleep 0.2
    done
}

# The packaged example, for a single node.
configure() {
    mkdir -p "$root/etc/ballast"
    echo '127.0.0.1 storage.test' >>"$root/etc/hosts"
    sed -e '/^peer/ { s/10.0.0.1/'"${BALLAST_PEER:-storage.test}"'/; q }' -e 's/10.0.0.1/127.0.0.1/; s/-000000000000"/-000000000001"/' \
        -e 's|/dev/disk/by-id/CHANGE-ME|/pool|; /^\[listen\]/a peer = "127.0.0.1:7430"' \
        "$root/usr/share/doc/ballast/ballastd.toml" >"$root$config"
}

make_volume() {
    await inside ballastctl status --exit-code
    inside ballastctl volume create first --size 64MiB --replicas 1 --wait
}

try_tarball() {
    local program
    tar -xzf "$file" -C "$root"
    for program in "$root"/usr/bin/ballast*; do
        chroot "$root" "${program#"$root"}" --version || fail "${program##*/} is not static"
    done
    configure
    # A module, which a static program must not ask for.
    echo 'hosts: myhostname' >"$root/etc/nsswitch.conf"
    local alone=(unshare --net sh -c 'ip link set lo up && exec chroot "$@"' - "$root")
    "${alone[@]}" ballastd format --config "$config" --create 256MiB
    "${alone[@]}" ballastd check --config "$config"
    "${alone[@]}" ballastd run --config "$config" &
    first=$!
    await test "/proc/$first/root" -ef "$root"
    make_volume
    kill "$first"
    wait "$first" || fail "ballastd did not stop in order"
    first=''
}

boot_debian() {
    local debian=target/package-debian tree
    dpkg -s debootstrap systemd-container >/dev/null 2>&1 || {
        apt-get -qq update
        DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends debootstrap systemd-container
    } </dev/null >/dev/null
    if [[ ! -d $debian ]]; then
        rm -rf --one-file-system "$debian.new"
        unshare --mount debootstrap --variant=minbase --include=systemd bookworm "$debian.new" >/dev/null
        mv "$debian.new" "$debian"
    fi
    cp -a "$debian/." "$root"
    # This machine need not run a systemd that would make them.
    for tree in /sys/fs/cgroup{,/systemd,/unified}; do
        [[ ! -e $tree/cgroup.procs ]] || groups+=("$tree/ballast-package-$$")
    done
    mkdir "${groups[@]}"
    (
        for tree in "${groups[@]}"; do echo "$BASHPID" >"$tree/cgroup.procs"; done
        # With a /run of its own, it leaves nothing in the machine's.
        exec unshare --mount sh -c 'mount -t tmpfs run /run && exec "$@"' - \
            systemd-nspawn --quiet --boot --directory "$root" --private-network --register=no --keep-unit \
            --link-journal=no --console=read-only >target/package-console.log 2>&1
    ) &
    await pgrep --parent $! --exact systemd
    first=$(pgrep --parent $! --exact systemd)
    await inside systemctl is-active multi-user.target
}

try_deb() {
    local node
    boot_debian
    cp "$file" "$root/ballast.deb"
    inside dpkg -i /ballast.deb
    inside systemd-analyze verify --man=no ballastd.service
    inside systemctl start ballastd
    unit_is ActiveState inactive || fail "it starts without a configuration"
    install -D /dev/null "$root$config"
    inside systemctl start --no-block ballastd
    # A wrong one is not tried again and again.
    await unit_is ActiveState failed
    configure
    inside ballastd format --config "$config" --create 256MiB
    inside ballastd check --config "$config"
    inside systemctl enable --now ballastd
    make_volume

    inside systemctl kill --kill-who=main --signal=KILL ballastd
    await unit_is NRestarts 1
    await inside ballastctl volume show first
    node=$(unit MainPID)
    inside dpkg -i /ballast.deb
    unit_is MainPID "$node" || fail "an update restarts the node"
    inside systemctl stop ballastd
    unit_is Result success || fail "ballastd did not stop in order"
    inside systemctl start ballastd
    node=$(unit MainPID)

    inside dpkg --remove ballast
    inside test ! -e "/proc/$node" || fail "the node outlives its package"
    unit_is LoadState not-found || fail "systemd still has the unit"
    inside dpkg --purge ballast
    [[ -z $(find "$root"/{usr,etc/systemd} -name '*ballast*') ]] || fail "files of the package stay"
    [[ -s $root/pool && -s $root$config ]] || fail "pool or configuration went with the package"
}

case $file in
*.tar.gz) try_tarball ;;
*.deb) try_deb ;;
*) fail "$file is neither a .tar.gz nor a .deb" ;;
esac
echo "ok: ${file##*/}"
