#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Writes the lock files of the Debian packages with the newest versions that pyproject.toml allows.
#
#   packaging/lock.sh WORK_DIRECTORY
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

tools=${1:?usage: packaging/lock.sh WORK_DIRECTORY}
python3 -m venv "$tools"
"$tools/bin/pip" install --quiet --disable-pip-version-check uv

lock() {
    "$tools/bin/uv" pip compile --quiet --system-certs --upgrade --universal --python-version 3.15 \
        --generate-hashes --no-annotate --custom-compile-command 'make lock' "$@"
}

lock pyproject.toml --extra web --output-file packaging/runtime.lock
python3 packaging/requirements.py --build |
    lock - --constraint packaging/runtime.lock --output-file packaging/build.lock
