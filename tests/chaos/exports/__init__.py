# SPDX-License-Identifier: BSD-3-Clause
"""The model test of iSCSI exports. See docs/internals/testing.md."""
