# SPDX-License-Identifier: BSD-3-Clause
"""Backups of volumes in a directory or an object store.

docs/internals/backup-format.md describes the format.
"""
