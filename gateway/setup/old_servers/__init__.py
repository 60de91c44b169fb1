# SPDX-License-Identifier: BSD-3-Clause
"""`copygate recover old-servers`."""
