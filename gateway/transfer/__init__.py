# SPDX-License-Identifier: BSD-3-Clause
"""Copies changes between volumes: replication, moves between pools, and rollbacks."""
