# SPDX-License-Identifier: BSD-3-Clause
"""Checks which IO continues while one part of a cluster fails; see docs/guarantees.md."""
