#!/usr/bin/env bash
# Tries what scripts/package.sh made, with the commands that docs/guide prints, in a network of its own. Needs root.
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

# section PAGE HEADING: the guide's text from there to the next heading.
section() { awk -v heading="## $2" '/^#/ { on = $0 == heading; next } on' "docs/guide/$1.md"; }

# inline PAGE HEADING WORDS: the first command within a sentence that begins with these words.
inline() {
    section "$1" "$2" | tr '\n' ' ' |
        awk -v RS='`' -v words="$3" 'NR % 2 == 0 && index($0, words) == 1 && !found++; END { exit !found }' ||
        fail "$1.md has no \`$3\` under \"$2\""
}

# Fills `guide` with the printed commands. Only the machine's architecture and the pool's size are put in.
declare -A guide
read_guide() {
    local hosts='Install on plain hosts' lines create
    mapfile -t lines < <(section install "$hosts" |
        sed -n "s/amd64/$(dpkg --print-architecture)/; s/x86_64/$(uname -m)/; s/^    //p")
    ((${#lines[@]} == 6)) || fail "install.md has ${#lines[@]} commands under \"$hosts\", and this script knows 6"
    [[ ${lines[0]} == scripts/package.sh ]] || fail "the packages are not built by ${lines[0]}"
    create=$(inline install "$hosts" --create)
    guide=(
        [install]=${lines[1]%%#*} [unpack]=${lines[1]#*# or: } [check]=${lines[2]}
        [format]="${lines[3]} ${create/SIZE/256MiB}" [enable]=${lines[4]} [status]=${lines[5]}
    )
    guide[example]=$(inline install "$hosts" /usr/share)
    guide[health]=$(inline install Update 'ballastctl status')
    guide[restart]=$(inline install Update systemctl)
    guide[remove]=$(inline install Uninstall apt)
    guide[disable]=$(inline last-copy '1. Stop the node that has the disk' systemctl)
}

# follow STEP RUNNER...: runs a command of `guide`. It is split at spaces, because the tarball's root has no shell.
follow() {
    local words
    read -ra words <<<"${guide[$1]}"
    "${@:2}" "${words[@]}"
}

# format_pool RUNNER...
format_pool() {
    local said
    if said=$(follow check "$@" 2>&1) || [[ $said != *'wrong  /pool: '* ]]; then
        fail "the missing pool is not reported: $said"
    fi
    follow format "$@"
    follow check "$@"
}

# The packaged example, for a single node.
configure() {
    mkdir -p "$root/etc/ballast"
    echo '127.0.0.1 storage.test' >>"$root/etc/hosts"
    sed -e '/^peer/ { s/10.0.0.1/'"${BALLAST_PEER:-storage.test}"'/; q }' -e 's/10.0.0.1/127.0.0.1/; s/-000000000000"/-000000000001"/' \
        -e 's/^# insecure = true/insecure = true/' \
        -e 's|/dev/disk/by-id/CHANGE-ME|/pool|; /^\[listen\]/a peer = "127.0.0.1:7430"' \
        "$root${guide[example]}" >"$root$config"
}

make_volume() {
    await follow health inside
    follow status inside
    inside ballastctl volume create first --size 64MiB --replicas 1 --wait
}

try_tarball() {
    local program
    # Any other form might unpack into this machine's own root.
    [[ ${guide[unpack]} == tar\ *' -C /' ]] || fail "\`${guide[unpack]}\` does not end with -C /"
    guide[unpack]=${guide[unpack]%/}.
    follow unpack env --chdir "$root"
    for program in "$root"/usr/bin/ballast*; do
        chroot "$root" "${program#"$root"}" --version || fail "${program##*/} is not static"
    done
    configure
    # A module, which a static program must not ask for.
    echo 'hosts: myhostname' >"$root/etc/nsswitch.conf"
    local alone=(unshare --net sh -c 'ip link set lo up && exec chroot "$@"' - "$root")
    format_pool "${alone[@]}"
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
        unshare --mount debootstrap --variant=minbase --include=systemd,tzdata bookworm "$debian.new" >/dev/null
        mv "$debian.new" "$debian"
    fi
    cp -a "$debian/." "$root"
    # There is no network in there, so apt must not know where recommended packages are.
    rm -rf "$root"/var/lib/apt/lists/*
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
    follow install inside <<<y
    inside systemd-analyze verify --man=no ballastd.service ballast-renew.timer
    inside systemctl is-active ballast-renew.timer || fail "certificates would not be renewed"
    inside systemctl start ballastd
    unit_is ActiveState inactive || fail "it starts without a configuration"
    install -D /dev/null "$root$config"
    inside systemctl start --no-block ballastd
    # A wrong one is not tried again and again.
    await unit_is ActiveState failed
    configure
    format_pool inside
    follow enable inside
    unit_is UnitFileState enabled || fail "it would not start at boot"
    make_volume
    node=$(unit MainPID)
    inside test ! -w "/proc/$node/root/etc" || fail "the node may write /etc"
    inside test -w "/proc/$node/root/etc/ballast" || fail "a pool with a relative path would be read-only"

    inside systemctl kill --kill-who=main --signal=KILL ballastd
    await unit_is NRestarts 1
    await inside ballastctl volume show first
    node=$(unit MainPID)
    # apt would skip a version that is installed.
    inside dpkg -i "/target/package/${file##*/}"
    unit_is MainPID "$node" || fail "an update restarts the node"
    follow restart inside
    ! unit_is MainPID "$node" || fail "the old program still runs"
    await follow health inside
    inside systemctl stop ballastd
    unit_is Result success || fail "ballastd did not stop in order"
    inside systemctl start ballastd
    follow disable inside
    unit_is MainPID 0 && unit_is UnitFileState disabled || fail "the node is not stopped for good"
    follow enable inside
    node=$(unit MainPID)

    follow remove inside <<<y
    inside test ! -e "/proc/$node" || fail "the node outlives its package"
    unit_is LoadState not-found || fail "systemd still has the unit"
    inside dpkg --purge ballast
    [[ -z $(find "$root"/{usr,etc} -path "$root/etc/ballast" -prune -o -name '*ballast*' -print) ]] || fail "files of the package stay"
    [[ -s $root/pool && -s $root$config ]] || fail "pool or configuration went with the package"
}

read_guide
# Under its own name, so that a wrong version in the guide fails.
install -D -m 644 -t "$root/target/package" "$file"
case $file in
*.tar.gz) try_tarball ;;
*.deb) try_deb ;;
*) fail "$file is neither a .tar.gz nor a .deb" ;;
esac
echo "ok: ${file##*/}"
