# SPDX-License-Identifier: BSD-3-Clause
"""A package, so that the fixture `ceph` can end with it."""
