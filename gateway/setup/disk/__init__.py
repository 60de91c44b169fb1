# SPDX-License-Identifier: BSD-3-Clause
"""`copygate disk replace` and `copygate disk remove`."""
