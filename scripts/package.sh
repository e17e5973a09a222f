#!/usr/bin/env bash
# Builds what is installed on hosts: a tarball, and the same as a Debian package, with systemd unit, manual pages and
# completions.
#
#   package.sh [FOLDER]     where they go (target/package)
#
# Environment: BALLAST_PROGRAMS  a folder that has the programs already; without it they are built (release, static)
set -euo pipefail
umask 022
cd "$(dirname "${BASH_SOURCE[0]}")/.."

out=${1:-target/package}
programs=(ballastd ballastctl ballast-inspect ballast-backup)
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' Cargo.toml)
machine=$(uname -m)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH

from=${BALLAST_PROGRAMS:-}
if [[ -z $from ]]; then
    # With a target named, the flags are not for macros and build scripts, which can't be static.
    triple=$machine-unknown-linux-gnu
    flags=(-Ctarget-feature=+crt-static "-Clink-arg=$PWD/deploy/package/lookup.c" "-Clink-arg=-Wl,-u,__nss_configure_lookup")
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") \
        cargo build --release --locked --target "$triple" -p ballast-daemon -p ballast-tools "${programs[@]/#/--bin=}"
    from=${CARGO_TARGET_DIR:-target}/$triple/release
fi

# A section for a command, and one for each of its own commands: all that --help says.
manual_sections() {
    local program=$1 help name
    shift
    help=$("$from/$program" "$@" --help)
    printf '.SH %s\n.nf\n' "$program${*:+ $*}"
    sed 's/\\/\\e/g; s/^\([.'"'"']\)/\\\&\1/' <<<"$help"
    echo .fi
    while read -r name; do
        [[ $name == help ]] || manual_sections "$program" "$@" "$name"
    done < <(awk '/^Commands:/ { on = 1; next } /^[^ ]/ { on = 0 } on && /^  [a-z]/ { print $1 }' <<<"$help")
}

manual() {
    local about
    about=$("$from/$1" --help | head -n 1)
    printf '.TH %s 8 "" "Ballast %s"\n.SH NAME\n%s \\- %s\n' "${1^^}" "$version" "$1" "$about"
    manual_sections "$1"
}

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
share=$root/usr/share
mkdir -p "$root"/usr/{bin,lib/systemd/system} "$share"/{man/man8,doc/ballast,bash-completion/completions} \
    "$share"/{zsh/vendor-completions,fish/vendor_completions.d} "$out"
for program in "${programs[@]}"; do
    objcopy --strip-debug "$from/$program" "$root/usr/bin/$program"
    chmod 755 "$root/usr/bin/$program"
    manual "$program" | gzip -9n >"$share/man/man8/$program.8.gz"
done
install -m 755 deploy/package/kubectl-ballast "$root/usr/bin/"
units=$root/usr/lib/systemd/system
install -m 644 deploy/package/{ballastd.service,ballast-renew.{service,timer}} "$units/"
mkdir "$units/timers.target.wants"
ln -s ../ballast-renew.timer "$units/timers.target.wants/"
needrestart=/etc/needrestart/conf.d/ballast.conf
install -D -m 644 deploy/package/needrestart.conf "$root$needrestart"
install -m 644 deploy/package/ballastd.toml LICENSE deploy/prometheus/ballast-{alerts,docs}.yaml \
    deploy/grafana/*.json "$share/doc/ballast/"
"$from/ballastctl" completions bash >"$share/bash-completion/completions/ballastctl"
"$from/ballastctl" completions zsh >"$share/zsh/vendor-completions/_ballastctl"
"$from/ballastctl" completions fish >"$share/fish/vendor_completions.d/ballastctl.fish"

tarball=$out/ballast-$version-$machine.tar.gz
tar -C "$root" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -cf - etc usr |
    gzip -9n >"$tarball"
echo "$tarball"

# The oldest C library that has all that the programs ask of it; none for static ones.
glibc=$(objdump -p "${programs[@]/#/$root/usr/bin/}" | sed -n 's/.* GLIBC_\([0-9.]*\)$/\1/p' | sort -uV | tail -n 1)
case $machine in x86_64) architecture=amd64 ;; aarch64) architecture=arm64 ;; *) architecture=$machine ;; esac
mkdir "$root/DEBIAN"
cat >"$root/DEBIAN/control" <<CONTROL
Package: ballast
Version: $version
Architecture: $architecture
Maintainer: Ballast maintainers
Installed-Size: $(du -sk "$root/usr" | cut -f 1)
Depends: ${glibc:+libc6 (>= $glibc), }tzdata${glibc:+, libgcc-s1}
Recommends: ca-certificates, iproute2, kmod
Section: admin
Priority: optional
Description: replicated block storage
 Storage node (ballastd), administration (ballastctl), the offline look at a pool (ballast-inspect)
 and backups (ballast-backup).
 Volumes are kept on several nodes by Raft, and served to hosts over NBD.
CONTROL
echo "$needrestart" >"$root/DEBIAN/conffiles"
cat >"$root/DEBIAN/postinst" <<'SCRIPT'
#!/bin/sh
# A node goes on with the program that it runs until it is restarted: one node after the other, by hand.
set -e
if [ -d /run/systemd/system ]; then systemctl daemon-reload; systemctl start ballast-renew.timer; fi
SCRIPT
cat >"$root/DEBIAN/prerm" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then systemctl stop ballastd.service ballast-renew.timer; fi
SCRIPT
cat >"$root/DEBIAN/postrm" <<'SCRIPT'
#!/bin/sh
# Configuration and pools are the administrator's, and stay.
set -e
if [ "$1" = purge ]; then rm -f /etc/systemd/system/multi-user.target.wants/ballastd.service; fi
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
SCRIPT
chmod 755 "$root"/DEBIAN/{postinst,prerm,postrm}
package=$out/ballast_${version}_$architecture.deb
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
echo "$package"
