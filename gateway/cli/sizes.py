# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.units."""

from gateway.units import format_period, format_rate, format_size, parse_period, parse_size

__all__ = ["format_period", "format_rate", "format_size", "parse_period", "parse_size"]
