# SPDX-License-Identifier: BSD-3-Clause
"""The status of a cluster, for commands and for the MDS's metrics."""
