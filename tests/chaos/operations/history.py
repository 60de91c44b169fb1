# SPDX-License-Identifier: BSD-3-Clause
"""The changes to a volume's data, and whether an image is a state that the whole volume had."""

import contextlib
import itertools
import math
from dataclasses import dataclass, field

from chaos.operations.content import ProblemError, runs

now = itertools.count(1).__next__
"""The clock of the model. No two calls return the same time."""


@dataclass(eq=False)
class Change:
    """A write of runs in ascending order, or with `whole` a rewrite, which zeroes the other blocks.

    A state can contain the beginning of a write, but only all or nothing of a rewrite.
    """

    blocks: dict
    whole: bool
    erases: bool = False
    """The rewrite first zeroes the volume."""
    began: float = field(default_factory=now)
    ended: float = math.inf
    completed: float = math.inf
    """Equals `ended` if it succeeded."""
    accepted: float = math.inf
    """From this time, an administrator accepts any part of the rewrite."""
    refused: bool = False
    """It is known to have had no effect."""

    def touches(self, number):
        return self.whole or number in self.blocks

    def may_leave(self, number, tag):
        return self.touches(number) and (
            tag == self.blocks.get(number, 0) or (self.erases and not tag)
        )


def _is_state(tags, changes, time):
    """Whether some order of the changes gives the blocks their `tags` at `time`.

    It undoes changes, the latest first, and removes the blocks that each one explains. That never
    prevents another step, so no choice has to be revised.
    """
    tags, left = dict(tags), [change for change in changes if change.began < time]
    while True:
        before = len(tags), len(left)
        latest = max(change.began for change in left if change.completed < time)
        for change in [change for change in left if change.ended >= latest]:
            done = change.completed < time
            if change.whole:
                if all(tag == change.blocks.get(number, 0) for number, tag in tags.items()):
                    return True
                accepted = not done and change.accepted < time
                explained = [n for n in tags if change.may_leave(n, tags[n])] if accepted else ()
            else:
                explained, fits = _written_prefix(change.blocks, tags)
                if done and not fits:
                    continue
                if done:
                    left.remove(change)
            for number in explained:
                del tags[number]
        if before == (len(tags), len(left)):
            return False


def _written_prefix(blocks, tags):
    """The blocks that the beginning of a write explains, and whether that is the whole write."""
    explained = []
    for run in runs(blocks):
        visible = [number for number in run if number in tags]
        matching = [number for number in visible if tags[number] == blocks[number]]
        explained += matching
        if matching != visible:
            return explained, False
    return explained, True


@dataclass
class Window:
    """A period in the history of a volume."""

    history: History
    size: int
    began: float = field(default_factory=now)
    ended: float = math.inf

    def check(self, image, what):
        """A snapshot, backup or replica must be a state that the whole volume had in the period."""
        check_together([(self, image)], what)

    def check_read(self, image, what):
        """During a write, a reader of the volume itself can see each block at another time."""
        if any(change.ended > self.began and not change.whole for change in self.changes()):
            self.check_blocks(image, what)
        else:
            self.check(image, what)

    def check_blocks(self, image, what):
        if not self.size <= image.size <= self.history.largest:
            raise ProblemError(
                f"{what} has {image.size} bytes, not {self.size} to {self.history.largest}"
            )
        changes, wrong = self.changes()[::-1], []
        for number, tag in sorted(self.tags(image).items()):
            overwritten, allowed = 0, []
            for change in changes:
                if change.touches(number) and change.ended > overwritten:
                    if change.may_leave(number, tag):
                        break
                    allowed.append(change.blocks.get(number, 0))
                    if change.completed < self.began:
                        overwritten = max(overwritten, change.began)
            else:
                wrong.append(f"block {number} has tag {tag}, not one of {allowed}")
        if wrong:
            raise ProblemError(f"{what} has {len(wrong)} wrong blocks: {'; '.join(wrong[:3])}")

    def changes(self):
        known = [c for c in list(self.history.changes) if c.began < self.ended and not c.refused]
        return sorted(known, key=lambda change: change.began)

    def tags(self, image):
        """Of each block that the image or any change has."""
        numbers = set(image.blocks).union(*(change.blocks for change in self.changes()))
        return {number: image.blocks.get(number, 0) for number in numbers}


def check_together(pairs, what):
    """Each image must be the state of its window's volume at one common time."""
    for window, image in pairs:
        window.check_blocks(image, what)
    began, ended = min(w.began for w, _ in pairs), max(w.ended for w, _ in pairs)
    volumes = [(window.tags(image), window.changes()) for window, image in pairs]
    events = {t for _, changes in volumes for c in changes for t in (c.began, c.accepted)}
    times = [time + 0.5 for time in {began, *events} if began <= time < ended]
    if not any(all(_is_state(*volume, time) for volume in volumes) for time in times):
        raise ProblemError(f"{what} is a mix of states: the whole volume never had it")


class History:
    """Threads share it."""

    def __init__(self, image):
        self.size = image.size
        self.largest = image.size
        """It exceeds `size` during a resize."""
        self.changes = []
        with self.change(image.blocks, whole=True):
            pass
        self.lifetime = Window(self, self.size)

    @contextlib.contextmanager
    def watch(self):
        window = Window(self, self.size)
        try:
            yield window
        finally:
            window.ended = now()

    @contextlib.contextmanager
    def change(self, blocks, *, whole=False, erases=False):
        """If the body raises, the change may have happened in part."""
        change = Change(blocks, whole, erases)
        self.changes.append(change)
        try:
            yield change
        except BaseException:
            change.ended = now()
            raise
        change.completed = change.ended = now()

    @contextlib.contextmanager
    def accept(self):
        """The body makes the present mix a state of the volume."""
        began = now()

        def mark():
            for change in list(self.changes):
                change.accepted = min(change.accepted, max(began, change.began))

        mark()
        try:
            yield
        finally:
            mark()


def check_same(image, expected, what):
    History(expected).lifetime.check_blocks(image, what)
