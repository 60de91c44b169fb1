# SPDX-License-Identifier: BSD-3-Clause
"""Creates, restores, verifies and prunes backups. Unlike the formats above it, it is internal."""
