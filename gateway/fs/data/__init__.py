# SPDX-License-Identifier: BSD-3-Clause
"""Where the slices of a file system are stored. Everything here blocks, and is thread-safe."""
