# SPDX-License-Identifier: BSD-3-Clause
"""One step of a plan: a call that is checked by its types, and made later."""

import copy
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Concatenate

from gateway.setup.actions import Actions


@dataclass(init=False, slots=True)
class Step:
    """The action is a method of Actions, or a function that takes one. It can be repeated."""

    text: str
    action: Callable[..., None]
    arguments: tuple[object, ...] = field(repr=False)
    keywords: dict[str, object] = field(repr=False)
    replans: bool
    loss: str | None

    def __init__[**P](
        self,
        text: str,
        action: Callable[Concatenate[Actions, P], None],
        /,
        *arguments: P.args,
        **keywords: P.kwargs,
    ) -> None:
        self.text, self.action, self.arguments, self.keywords = text, action, arguments, keywords
        self.replans, self.loss = False, None

    @property
    def name(self) -> str:
        return self.action.__name__

    def replanning(self) -> Step:
        """The plan is made again after this step. Only a dry run shows any later ones."""
        step = copy.copy(self)
        step.replans = True
        return step

    def confirmed(self, loss: str) -> Step:
        """The user must agree to `loss` before any step of the plan runs."""
        step = copy.copy(self)
        step.loss = loss
        return step

    def run(self, actions: Actions) -> None:
        self.action(actions, *self.arguments, **self.keywords)
