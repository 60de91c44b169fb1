# SPDX-License-Identifier: BSD-3-Clause
"""Time limits that several operations share."""

STORE_TIMEOUT = "300"
"""Seconds that the IO of a long operation waits for the cluster: enough to restart a machine."""
