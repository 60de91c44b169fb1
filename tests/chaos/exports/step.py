# SPDX-License-Identifier: BSD-3-Clause
"""A step is one line of text, so that a printed run can be edited and replayed.

    two export a --portal {two}:3260 --allow-remote --chap u --chap-secret-file {s1}

The first word is the machine. The site replaces the words in braces.
"""

from dataclasses import dataclass

COMMANDS = ("export", "unexport", "take", "resize", "list", "sessions", "connect-script")
"""The actions that are run as `copygate iscsi ACTION`. `serve` starts a daemon."""


@dataclass(frozen=True)
class Step:
    machine: str
    action: str
    words: tuple[str, ...]

    @classmethod
    def parse(cls, line):
        machine, action, *words = line.split()
        return cls(machine, action, tuple(words))

    def __str__(self):
        return " ".join((self.machine, self.action, *self.words))

    def __contains__(self, option):
        return option in self.words

    @property
    def name(self):
        """The first argument, or None."""
        return self.words[0] if self.words and not self.words[0].startswith("--") else None

    def values(self, option):
        return [self.words[at + 1] for at, word in enumerate(self.words) if word == option]

    def value(self, option, default=None):
        return next(iter(self.values(option)), default)

    def switch(self, on, off, default):
        return on in self or (default and off not in self)
