# SPDX-License-Identifier: BSD-3-Clause
"""The shared file system. See docs/filesystem.md and docs/internals/filesystem.md."""
