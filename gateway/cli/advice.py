# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.api.advice."""

from gateway.api.advice import SHOWN, headline, keepers_away, severity, steps

__all__ = ["SHOWN", "headline", "keepers_away", "severity", "steps"]
