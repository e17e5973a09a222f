#!/usr/bin/env bash
# Measures NVMe/TCP beside NBD, or TLS beside plain text, also with encryption at rest, and prints Markdown tables.
#
#   benches/protocols.sh [tls | encrypted] [ROUNDS]   15 rounds unless said: about three minutes after the build
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo build --release --locked -p ballast-daemon -p ballast-tools -p ballast-benches
exec target/release/protocols "$@"
