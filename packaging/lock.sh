#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Writes the lock files of the Debian packages with the newest versions that .python-version and
# pyproject.toml allow. This needs micromamba.
#
#   packaging/lock.sh WORK_DIRECTORY
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

tools=${1:?usage: packaging/lock.sh WORK_DIRECTORY}
rm -rf "$tools/python"
packaging/get-python.sh --update "$tools/python"
tools=$tools/python
"$tools/bin/pip" install --quiet --disable-pip-version-check --root-user-action=ignore uv

lock() {
    "$tools/bin/uv" pip compile --quiet --system-certs --upgrade --universal --python "$tools/bin/python" \
        --python-version "$(<.python-version)" --generate-hashes --no-annotate --custom-compile-command 'make lock' "$@"
}

lock pyproject.toml --extra web --output-file packaging/runtime.lock
"$tools/bin/python" packaging/requirements.py --build |
    lock - --constraint packaging/runtime.lock --output-file packaging/build.lock
