# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.api.backup_plan."""

from gateway.api.backup_plan import begin, changes, delete_older

__all__ = ["begin", "changes", "delete_older"]
