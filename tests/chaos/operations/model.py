# SPDX-License-Identifier: BSD-3-Clause
"""What the cluster and the backup target must contain."""

import contextlib
import itertools
import math
import threading
from dataclasses import dataclass, field

from chaos.operations.content import Image
from chaos.operations.history import History, now


class RefusedError(Exception):
    """An operation has ended in a documented way without its result."""

    def __init__(self, reason, *, doubt=False):
        super().__init__(reason)
        self.doubt = doubt
        """An earlier attempt may have had an effect."""


class IdleError(RefusedError):
    """An operation had nothing to work on."""

    def __init__(self):
        super().__init__("nothing to work on")


class AbandonedError(RefusedError):
    """An operation was interrupted, and is not repeated now."""


class Periods:
    """The times in which something applies to a volume. They can overlap."""

    def __init__(self):
        self._open, self._ended = [], 0

    def __enter__(self):
        self._open.append(None)

    def __exit__(self, *_):
        self._ended = now()
        self._open.pop()

    def __bool__(self):
        return bool(self._open)

    def since(self, time):
        return bool(self._open) or self._ended > time


@dataclass(eq=False)
class Volume:
    name: str
    history: History
    pools: set
    """Those that it may be in."""
    uuid: str | None = None
    stripe: tuple = (0, 0)
    ready: bool = False
    """It has been created and is not known to be deleted."""
    in_bin: bool = False
    doomed: bool = False
    """A deletion has been tried, so an operation may not find it."""
    iops: int | None = None
    clone: bool = False
    backed_up: bool = False
    held: bool = False
    """A running client has it open."""
    left_open: bool = False
    """A write got no answer and was given up, so its session may remain."""
    renaming: Periods = field(default_factory=Periods)
    exported: Periods = field(default_factory=Periods)
    """A gateway takes the volume over when it starts to serve it."""
    rewriting: Periods = field(default_factory=Periods)
    """From the start of a rewrite until it is complete or accepted."""
    stalled: Periods = field(default_factory=Periods)
    """An abandoned operation may keep it busy without end."""

    @property
    def volume(self):
        return self

    @property
    def path(self):
        return f"/{self.name}"


@dataclass(eq=False)
class Snapshot:
    label: str
    volume: Volume
    image: Image | None = None
    protected: float = math.inf
    """Since when it is certainly protected."""
    deleting: bool = False
    deleted: bool = False

    @property
    def name(self):
        return f"{self.volume.name}@{self.label}"

    @property
    def ready(self):
        return self.volume.ready and not self.deleted

    @property
    def doomed(self):
        return self.deleting or self.volume.doomed


@dataclass(eq=False)
class Backup:
    name: str
    image: Image
    doomed: bool = False
    ready: bool = True


@dataclass
class Model:
    seed: int
    volumes: dict = field(default_factory=dict)
    """By first name, and by each later one. Only a running client's name is used twice."""
    snapshots: dict = field(default_factory=dict)
    backups: dict = field(default_factory=dict)
    group: list = field(default_factory=list)
    """Volumes that the schedule backs up together. They are deleted only at the end."""
    group_complete: bool = False
    prunes: int = 0
    """Incremented before and after each prune, so it is odd during one."""
    abandoned: list = field(default_factory=list)
    """For each such operation: a function that ends it, and the periods that last until then."""
    _numbers: itertools.count = field(default_factory=lambda: itertools.count(1))
    _claims: set = field(default_factory=set)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def name(self, kind):
        return f"{kind}{self.seed}-{next(self._numbers)}"

    def add_volume(self, kind, image, pools, name=None):
        name = name or self.name(kind)
        self.volumes[name] = Volume(name, History(image), set(pools))
        return self.volumes[name]

    def all_volumes(self):
        return list(dict.fromkeys(list(self.volumes.values())))

    def ready_volumes(self):
        return [volume for volume in self.all_volumes() if volume.ready]

    def snapshots_of(self, volume):
        return [s for s in list(self.snapshots.values()) if s.volume is volume and not s.deleted]

    def postpone(self, finish, *periods):
        """Some administrator will call `finish`, and again later if it raises RefusedError."""
        lasting = contextlib.ExitStack()
        for period in periods:
            lasting.enter_context(period)
        self.abandoned.append((finish, lasting))

    @staticmethod
    def choose(random, things, condition=lambda _: True):
        candidates = [thing for thing in list(things) if thing.ready and condition(thing)]
        if not candidates:
            raise IdleError
        return random.choice(candidates)

    @contextlib.contextmanager
    def claim(self, *key):
        """Keeps apart two operations whose combined result the model cannot predict."""
        with self._lock:
            if key in self._claims:
                raise IdleError
            self._claims.add(key)
        try:
            yield
        finally:
            self._claims.remove(key)
