# SPDX-License-Identifier: BSD-3-Clause
"""Identities, certificates and the audit log. See docs/internals/security.md."""
