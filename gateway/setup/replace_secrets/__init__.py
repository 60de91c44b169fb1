# SPDX-License-Identifier: BSD-3-Clause
"""`copygate cluster replace-secrets`."""
