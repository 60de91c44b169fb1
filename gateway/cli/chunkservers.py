# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.standalone.chunkservers."""

from gateway.standalone.chunkservers import *  # noqa: F403
