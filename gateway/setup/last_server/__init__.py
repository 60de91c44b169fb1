# SPDX-License-Identifier: BSD-3-Clause
"""`copygate recover last-server`."""
