# SPDX-License-Identifier: BSD-3-Clause
"""copygate-network, which routes the servers' TCP traffic over a second network (decision 115)."""
