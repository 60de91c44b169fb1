# SPDX-License-Identifier: BSD-3-Clause
"""The Container Storage Interface driver. See docs/kubernetes.md and decision 60."""
