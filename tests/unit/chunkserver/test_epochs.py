# SPDX-License-Identifier: BSD-3-Clause
"""Which revision of the epochs a chunkserver reports."""

import errno

from gateway.chunkserver.epochs import Epochs


class Followed:
    """An engine with a copyset that is led elsewhere, and has the epochs of these volumes."""

    def __init__(self):
        self.has = set()

    def raise_epochs(self, epochs):
        if any(volume not in self.has for volume, _ in epochs):
            raise OSError(errno.EAGAIN, "not everywhere")


async def tell(epochs, revision):
    """At each revision the MDS has raised the epoch of the volume with that id."""
    since = epochs.revision or 0
    await epochs.hear([(volume, 1) for volume in range(since + 1, revision + 1)], revision)


async def test_it_follows_a_leader_that_always_hears_of_the_latest_epoch_later():
    engine = Followed()
    epochs = Epochs(engine)
    for revision in range(1, 20):
        await tell(epochs, revision)
        assert (epochs.revision or 0) == revision - 1
        engine.has.add(revision)
    await tell(epochs, 19)
    assert epochs.revision == 19


async def test_it_never_passes_an_epoch_that_a_copyset_lacks():
    engine = Followed()
    engine.has = set(range(20)) - {3}
    epochs = Epochs(engine)
    for revision in range(1, 10):
        await tell(epochs, revision)
    assert epochs.revision == 2


async def test_what_was_awaited_does_not_count_for_a_store_that_was_made_anew():
    epochs = Epochs(Followed())
    await tell(epochs, 9)
    await epochs.hear([(77, 1)], 1)
    assert epochs.revision is None
