# SPDX-License-Identifier: BSD-3-Clause
"""Clients that keep their volumes open and write to them for a whole round. No write may fail."""

import contextlib
import threading

from chaos.operations import volume_work
from chaos.operations.content import ProblemError, new_blocks
from chaos.operations.model import RefusedError


class Clients:
    """One thread calls `run`, and another one the other methods."""

    def __init__(self, admin, operator):
        self._admin, self._operator = admin, operator
        self._wanted = []
        self._ended = threading.Event()
        self._old = volume_work.create(operator, ready=False)
        self._draft = volume_work.create(operator, ready=False, name=operator.model.name("draft"))
        self._add(self._old)

    def _add(self, volume):
        volume.held = True
        self._wanted.append(volume)

    def add_more(self):
        """Starts clients on volumes that a metadata backup from before this call gets wrong."""
        operator, name = self._operator, self._draft.name
        with contextlib.suppress(RefusedError):
            volume_work.resize(operator, self._old)
        operator.site.until(self._rename_draft, "the rename of the draft")
        self._add(self._draft)
        stripe = operator.random.choice(volume_work.STRIPES)
        self._add(volume_work.create(operator, ready=False, name=name, stripe=stripe))
        operator.site.until(lambda: [v.name for v in self._wanted if not v.ready], "the clients")

    def _rename_draft(self):
        """Like `_hold`, it may have to wait for a lease whose release has not reached the MDS."""
        try:
            volume_work.rename(self._operator, self._draft)
        except RefusedError as refusal:
            return refusal
        return None

    def _hold(self, volume):
        admin = self._admin
        admin.site.until(lambda: admin.once("hold", volume), f"a client on {volume.name}")

    def end(self):
        self._ended.set()

    def run(self):
        admin, sizes = self._admin, {}
        ended = False
        while not ended:
            ended = self._ended.wait(0.5)
            for volume in list(self._wanted):
                if volume not in sizes:
                    sizes[volume] = volume.history.size
                    self._hold(volume)
                blocks = new_blocks(admin.random, sizes[volume], 2, (1, 3))
                with volume.history.change(blocks):
                    if error := admin.once("write_held", volume, blocks):
                        raise ProblemError(f"the running client of {volume.name} got {error}")
                volume.ready = True
        admin.do("release")
        for volume in self._wanted:
            volume.held = False
