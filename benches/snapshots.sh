#!/usr/bin/env bash
# Measures what snapshots and clones cost, and prints a Markdown table.
#
#   benches/snapshots.sh [--only chain,clones,large,nightly,cluster] [--programs FOLDER] [...]
#
# `benches/snapshots.sh --help` lists all options. Needs 7 GB of disk below target, and at most
# eight minutes after the build.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo build --release --locked -p ballast-daemon -p ballast-benches
exec target/release/snapshots "$@"
