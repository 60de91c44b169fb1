# SPDX-License-Identifier: BSD-3-Clause
"""An administrator: makes calls through a worker, interrupts some, and judges their errors."""

import enum
import pickle
import select
import signal
import subprocess
import time
from collections import Counter

import copygate
from support import forked
from support.process import tail
from support.waiting import LIMIT_S, wait_until

from chaos.operations.content import ProblemError
from chaos.operations.history import now
from chaos.operations.model import AbandonedError, RefusedError, Snapshot, Volume
from chaos.operations.site import LIMITS

_UNINTERRUPTED = (None, -1, 0)
_INTERRUPTED = 0.3
"""The share of the attempts at long operations."""
_LISTINGS = {
    "site.volumes.get",
    "site.volumes.list",
    "site.volumes.list_deleted",
    "site.limits.get",
}
"""An outdated MDS answers them from its old data until it has noticed its age (decision 17)."""
_PAUSES_S = (0, 0.3, 0.3, 0.3, 0.5, 0.5)
"""Before the first attempts of a call. The later ones follow after a second."""
_ABANDONED = 0.5
"""The share of the interruptions."""


class Busy(enum.Enum):
    """What BusyError means for a call."""

    WRONG = enum.auto()
    """Nothing else uses the object, unless an earlier attempt was killed or lost."""
    TEMPORARY = enum.auto()
    FINAL = enum.auto()


class KilledError(Exception):
    """The worker received SIGKILL."""


_ERRORS = {
    "cancel": copygate.OperationCancelledError,
    "ctrl-c": KeyboardInterrupt,
    "kill": KilledError,
}


class Admin:
    """One thread uses it."""

    def __init__(self, name, site):
        self.name = name
        self.site = site
        self.random = None
        self.model = None
        self.interruptions = tuple(_ERRORS)
        self.abandons = True
        self.counts = Counter()
        self.lost = False
        """An attempt of the last do() was killed or lost a server, and could not clean up."""
        self._log = site.folder / f"{name}.log"
        self._process = None

    def close(self):
        if self._process is not None:
            self._process.kill()
            self._process.communicate()
            self._process = None

    def do(
        self, call, *args, about=(), busy=Busy.WRONG, done=(), final=(), doubt=False,
        long=False, abandon=False, eager=False, **kwargs,
    ):  # fmt: skip
        """Repeats a call until it succeeds, and returns its result.

        A Volume or Snapshot in `args` is passed by its present name. `about` are other objects that
        the call uses; one that is doomed may be missing. An error in `done` means that an earlier
        attempt had succeeded; the result is then None. With `doubt`, there was an attempt before.
        An error in `final` raises RefusedError.

        A `long` call takes `progress` and `cancel`, and may be interrupted; an `eager` one usually
        is, in the middle. With `abandon`, that may raise AbandonedError.
        """
        about = [*about, *(arg for arg in args if isinstance(arg, Volume | Snapshot))]
        self.lost = doubt
        results, last, pauses = [], "", iter(_PAUSES_S)

        def attempt():
            nonlocal doubt, last, eager
            time.sleep(next(pauses, 1))
            stop = self._interruption(eager) if long else _UNINTERRUPTED
            pause = self.random.choice((0, 0, 0.05, 0.3)) if long else None
            began, eager = now(), False
            result, error = self._call(call, _named(args), kwargs, pause, stop)
            if _is_from_old_data(call, error) and self.site.outdated.since(began):
                return False
            if error is None:
                results.append(result)
                return True
            kind, text, trace = error
            last = f"{kind.__name__}: {text}"
            if kind is _ERRORS.get(stop[0]):
                self.counts[stop[0]] += 1
                doubt, self.lost = True, self.lost or kind is KilledError
                if abandon and self.abandons and self.random.random() < _ABANDONED:
                    self.counts["abandon"] += 1
                    raise AbandonedError(last, doubt=True)
            elif issubclass(kind, copygate.UnavailableError):
                doubt = self.lost = True
            elif _was_disturbed(kind, about, began):
                doubt = True
            elif doubt and issubclass(kind, done):
                results.append(None)
            elif issubclass(kind, final) or _is_refusal(kind, about, began, busy):
                raise RefusedError(last, doubt=doubt)
            elif not (kind is copygate.BusyError and self._may_wait(about, began, busy)):
                raise ProblemError(f"{self.name}: {_shown(call, args)} failed:\n{trace}")
            return bool(results)

        try:
            wait_until(attempt, _shown(call, args), interval=0, limits=LIMITS)
        except TimeoutError as error:
            raise ProblemError(f"{self.name} {error}; its last error was {last}") from None
        return results[0]

    def _may_wait(self, about, began, busy):
        volumes = [thing for thing in about if isinstance(thing, Volume)]
        return self.lost or busy is Busy.TEMPORARY or any(v.rewriting.since(began) for v in volumes)

    def once(self, call, *args, **kwargs):
        """One attempt. Returns the result, or the class of a CopygateError."""
        result, error = self._call(call, _named(args), kwargs, None, _UNINTERRUPTED)
        if error is not None and not issubclass(error[0], copygate.CopygateError):
            raise ProblemError(f"{self.name}: {_shown(call, args)} failed:\n{error[2]}")
        return result if error is None else error[0]

    def _interruption(self, eager):
        if not self.interruptions or not (eager or self.random.random() < _INTERRUPTED):
            return _UNINTERRUPTED
        # Others have to wait for the leases of a killed process, so that is rare.
        weights = [1 if how == "kill" else 5 for how in self.interruptions]
        (how,) = self.random.choices(self.interruptions, weights)
        reports = (1, 1, 2) if eager else (0, 0, 0, 1, 2, 3)
        return how, self.random.choice(reports), self.random.expovariate(8)

    def _call(self, call, args, kwargs, pause, stop):
        self.site.check()
        if self._process is None:
            self._start()
        began = time.monotonic()
        pickle.dump((call, args, kwargs, pause, stop), self._process.stdin)
        self._process.stdin.flush()
        if not select.select([self._process.stdout], [], [], LIMITS * LIMIT_S)[0]:
            self._process.send_signal(signal.SIGUSR1)  # it logs its stacks
            wait_until(lambda: "most recent call first" in self._log.read_text())
            raise ProblemError(f"{self.name}: {_shown(call, args)} hangs; see {self._log}")
        try:
            result, error = pickle.load(self._process.stdout)  # noqa: S301 - from our worker
        except EOFError:
            status = self._process.wait()
            self.close()
            if status != -signal.SIGKILL:
                raise ProblemError(f"{self.name} ended with {status}:\n{tail(self._log)}") from None
            result, error = None, (KilledError, "", "")
        outcome = "ok" if error is None else f"{error[0].__name__} {error[1]}"
        seconds = time.monotonic() - began
        self.site.note(f"{self.name}: {_shown(call, args)} in {seconds:.2f} s: {outcome}")
        return result, error

    def _start(self):
        site = self.site
        args = (site.mds, site.second_mds, str(site.target), str(site.folder / f"{self.name}.raw"))
        argv = forked.copygate_after(f"from chaos.operations.worker import main; main{args}")
        with self._log.open("ab") as log:
            self._process = forked.Popen(
                site.on_client(argv),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=site.client_environment,
            )


def _is_from_old_data(call, error):
    """An undeletion looks at a listing to see whether the name is free."""
    is_name_taken = call == "site.volumes.recover" and error and error[0] is copygate.BusyError
    return is_name_taken or call in _LISTINGS


def _was_disturbed(kind, about, began):
    """Whether another operation has taken the volume or its name from under the attempt."""
    volumes = [thing.volume for thing in about]
    if kind is copygate.FencedError:
        return any(v.exported.since(began) or v.rewriting.since(began) for v in volumes)
    return kind is copygate.NotFoundError and any(v.renaming.since(began) for v in volumes)


def _is_refusal(kind, about, began, busy):
    """The state of a volume is no excuse for a call that uses only its snapshot."""
    if kind is copygate.BusyError:
        volumes = [thing for thing in about if isinstance(thing, Volume)]
        return busy is Busy.FINAL or any(v.held or v.stalled.since(began) for v in volumes)
    return kind is copygate.NotFoundError and any(thing.doomed for thing in about)


def _named(args):
    return [arg.name if isinstance(arg, Volume | Snapshot) else arg for arg in args]


def _shown(call, args):
    return f"{call}({', '.join(str(arg) for arg in _named(args) if isinstance(arg, str | int))})"
