#!/usr/bin/env bash
# Lints what is not Rust: shell scripts, Python, and the types of the benchmarks.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

ruff=0.17.8 mypy=1.15.0
tools=$PWD/target/python-tools/ruff-$ruff-mypy-$mypy
[[ -x $tools/bin/ruff ]] ||
    python3 -m pip install --quiet --target "$tools" "ruff==$ruff" "mypy==$mypy"

git ls-files -z '*.sh' .ci/run deploy/package/kubectl-ballast | xargs -0 shellcheck --external-sources --severity=warning
"$tools/bin/ruff" check --no-cache --select E,F,W,B --line-length 100 benches tests/e2e/backup
PYTHONPATH=$tools python3 -m mypy --cache-dir "$tools/cache" benches/*.py
