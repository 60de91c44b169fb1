# SPDX-License-Identifier: BSD-3-Clause
"""Assembles the public classes into what ``import copygate`` offers."""
