# SPDX-License-Identifier: BSD-3-Clause
"""The authority, the users, and what each may do. See docs/internals/security.md."""
