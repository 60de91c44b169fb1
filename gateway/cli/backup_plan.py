# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.backup.operations.plan."""

from gateway.backup.operations.plan import begin, changes, delete_older

__all__ = ["begin", "changes", "delete_older"]
