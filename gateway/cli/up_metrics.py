# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.standalone.metrics."""

from gateway.standalone.metrics import *  # noqa: F403
