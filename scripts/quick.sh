#!/usr/bin/env bash
# The quick loop: formats one crate, lints it, and runs its tests of the default tier. Needs only Rust.
#
#   quick.sh CRATE [FILTER]     as in `quick.sh volume` or `quick.sh sim cuts::`
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

[[ ${1:--} != -* ]] || { sed -n '2,/^set /s/^# \?//p' scripts/quick.sh; exit 2; }
crate=${1%/}
crate=${crate##*/}
package=ballast-${crate#ballast-}

cargo fmt -p "$package"
cargo clippy -p "$package" --all-targets -- -D warnings
cargo test -p "$package" --tests -- --skip long:: "${@:2}"
