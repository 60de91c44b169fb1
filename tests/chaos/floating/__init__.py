# SPDX-License-Identifier: BSD-3-Clause
"""Three iSCSI gateways that share floating addresses, and their hosts."""
