# SPDX-License-Identifier: BSD-3-Clause
"""Reads what the notes of chaos/aging.py list from each replica in turn.

It also keeps a snapshot of the clients' volume "one", which the later rounds read in the same way.
"""

import json

from support.leaders import lead_from

from chaos.aging import OLD, checksums, read, verify
from chaos.beside import arguments
from gateway.api.copysets import Copysets
from gateway.api.snapshots import Snapshots
from gateway.base.session import Session


def _main() -> None:
    given = arguments()
    known = json.loads(given.notes.read_text())
    with Session(given.mds, given.mds_grpc) as session, session.core() as client:
        path = f"one{OLD}{given.prefix}"
        known[path] = checksums(read(client, "one"))
        Snapshots(session).create(path)
        for turn in range(len(Copysets(session).list()[0].members)):
            lead_from(session, lambda c, i=turn: sorted(m.chunkserver for m in c.members)[i])
            print(f"reading replica {turn + 1} of each copyset", flush=True)
            for path, expected in known.items():
                verify(client, path, expected)
    given.notes.write_text(json.dumps(known))


if __name__ == "__main__":
    _main()
