# SPDX-License-Identifier: BSD-3-Clause
"""What the features share about volumes: names, lookups, snapshots, space and writing."""
