# SPDX-License-Identifier: BSD-3-Clause
"""A mount. Only `fuse.py` and `process.py` need pyfuse3."""
