# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.nbd.upgrade."""

from gateway.nbd.upgrade import *  # noqa: F403
