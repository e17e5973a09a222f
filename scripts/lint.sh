#!/usr/bin/env bash
# Lints what is not Rust: shell scripts, Python, and the types of the benchmarks.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

ruff=0.17.9 mypy=2.5.0 python=$(<.python-version)
tools=$PWD/target/python-tools/$python-ruff-$ruff-mypy-$mypy
[[ -x $tools/bin/ruff ]] ||
    python3 -m pip install --quiet --root-user-action=ignore --target "$tools" "ruff==$ruff" "mypy==$mypy"

git ls-files -z '*.sh' .ci/run deploy/package/kubectl-ballast | xargs -0 shellcheck --external-sources --severity=warning
"$tools/bin/ruff" check --no-cache --target-version "py${python/./}" --select E,F,W,B,UP --line-length 100 benches tests/e2e/backup
PYTHONPATH=$tools python3 -m mypy --python-version "$python" --cache-dir "$tools/cache" benches/*.py
