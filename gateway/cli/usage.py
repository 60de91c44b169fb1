# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.volumes.usage."""

from gateway.volumes.usage import PATIENCE_S, Ranges, held_alone, used_bytes

__all__ = ["PATIENCE_S", "Ranges", "held_alone", "used_bytes"]
