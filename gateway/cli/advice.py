# SPDX-License-Identifier: BSD-3-Clause
"""The former location of gateway.health.advice, whose functions took the status as a dictionary."""

from collections.abc import Callable
from typing import Any

from gateway.base.from_json import from_json
from gateway.health import advice
from gateway.health.status import Status


def _adapt(function: Callable[[Status], Any]) -> Callable[[dict[str, Any]], Any]:
    return lambda data: function(from_json(Status, data))


SHOWN = advice.SHOWN
severity, headline = _adapt(advice.severity), _adapt(advice.headline)
steps, keepers_away = _adapt(advice.steps), _adapt(advice.keepers_away)
