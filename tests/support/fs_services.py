# SPDX-License-Identifier: BSD-3-Clause
"""File metadata services in the test's process, which can be killed after any durable step."""

import asyncio
import contextlib
import os
import shutil
import sqlite3
import stat
import sys
import threading

from gateway.base import loop
from gateway.base.session import Session
from gateway.errors import UnavailableError
from gateway.fs import layout, registry
from gateway.fs.link import BlockingLink, Link
from gateway.fs.service import moves, placements, server, systems
from gateway.library.filesystems import FileSystems
from gateway.mds.store import seal
from gateway.mds.store.sqlite import SqliteStore
from gateway.mds.store.view import ViewTransaction, open_reader
from gateway.proto import fs_pb2 as pb
from gateway.rpc.service import Reply
from gateway.volumes.attributes import Attributes
from support.csi import session_of
from support.waiting import LIMIT_S, wait_until


class _Process(Session):
    """A session that differs from all others."""

    __eq__, __hash__ = object.__eq__, object.__hash__


class Service:
    def __init__(self, cluster, name):
        self.name, self.data = name, cluster.stack.folder / f"service-{name}"
        self.session = cluster.connect()
        self.server = None
        self._cluster, self._exits = cluster, None

    def start(self, **settings):
        """Returns the reason if the service refuses to serve."""
        self.data.mkdir(exist_ok=True)
        self._cluster.dead.discard(self.session)
        settings = server.Settings(**{"data": self.data, "service": self.name} | settings)

        async def start():
            self._exits = contextlib.AsyncExitStack()
            running = server.running(self.session, settings)
            self.server = await self._exits.enter_async_context(running)

        self._cluster.wait(start())
        report = self.server.reporter.report
        wait_until(lambda: report.leads or report.problem or self.is_dead, interval=0.002)
        if report.problem:
            self.stop()
        return report.problem

    @property
    def is_dead(self):
        return self.session in self._cluster.dead

    def stop(self):
        if (exits := self._exits) is not None:
            self._exits = None
            self._cluster.wait(exits.aclose())

    def kill(self):
        self._cluster.dead.add(self.session)
        self.stop()

    @contextlib.contextmanager
    def _reading(self):
        with contextlib.closing(open_reader(self.data / server.STORE)) as db:
            db.execute("BEGIN")
            yield seal.SealedTransaction(ViewTransaction(db), seal.Damage())

    def record(self, name="shared"):
        """From the disk, also while the service is stopped."""
        with self._reading() as txn:
            return systems.record(txn, name)

    def content(self):
        """The records of all its file systems, without their IDs."""
        with self._reading() as txn:
            return [(s, key[4:], value) for s in systems.SPACES for key, value in txn.scan(s)]

    def copy(self, *, keeps_home=False):
        """Returns a function that puts the present store back, by default into a new directory."""
        saved = self.data.with_name(f"copy-{os.urandom(4).hex()}")
        with (
            contextlib.closing(sqlite3.connect(self.data / server.STORE)) as source,
            contextlib.closing(sqlite3.connect(saved)) as target,
        ):
            source.backup(target)

        def put_back():
            if keeps_home:
                self.kill()
                for path in self.data.glob(f"{server.STORE}*"):
                    path.unlink()
            else:
                self.lose()
                self.data.mkdir()
            shutil.copy(saved, self.data / server.STORE)

        return put_back

    def lose(self):
        self.kill()
        shutil.rmtree(self.data)


class Cluster:
    """The services "default" and "b" on a real MDS.

    A step is a commit of a service, or a change of attributes in the MDS. `on_step` is called after
    each. A session in `dead` stands for a killed process: it commits, sends and answers nothing.
    """

    def __init__(self, stack, monkeypatch):
        self.stack, self.dead, self.on_step = stack, set(), lambda: None
        self._exits = contextlib.ExitStack()
        self._exits.callback(sys.setswitchinterval, sys.getswitchinterval())
        self._loop = asyncio.new_event_loop()
        thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        thread.start()
        self._exits.callback(self._loop.close)
        self._exits.callback(thread.join)
        self._exits.callback(self._loop.call_soon_threadsafe, self._loop.stop)
        self.services = {}
        self.session = self.connect()
        self.systems = FileSystems(self.session)
        self._intercept(monkeypatch)
        monkeypatch.setattr(moves, "TICK_S", 0.05)
        monkeypatch.setattr(moves, "SILENCE_S", 10 * LIMIT_S)
        monkeypatch.setattr(placements, "PERIOD_S", 0.3)

    def __enter__(self):
        with self._exits:
            self.a, self.b = self.add("default"), self.add("b")
            self._exits = self._exits.pop_all()
        return self

    def __exit__(self, *_):
        self.on_step = lambda: None
        self._exits.close()

    def add(self, name):
        service = self.services[name] = Service(self, name)
        self._exits.callback(service.kill)
        assert not service.start()
        return service

    def connect(self):
        session = session_of(self.stack)
        session.__class__ = _Process
        return self._exits.enter_context(session)

    def wait(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(LIMIT_S)

    def _intercept(self, monkeypatch):
        commit, change = SqliteStore._commit, Attributes.change
        call, handle = Link.call, server.Server.handle

        def alive(session):
            if session in self.dead:
                raise UnavailableError("killed")

        def committing(store, batch):
            if any(s.is_dead and s.data == store._path.parent for s in self.services.values()):
                raise sqlite3.OperationalError("killed")
            commit(store, batch)
            if batch.writes:
                self.on_step()

        def changing(attributes, *arguments, **options):
            alive(attributes._session)
            result = change(attributes, *arguments, **options)
            self.on_step()
            alive(attributes._session)
            return result

        async def calling(link, *arguments, **options):
            alive(link._cluster)
            return await call(link, *arguments, **options)

        async def handling(one, *arguments):
            reply = await handle(one, *arguments)
            lost = Reply(pb.Response(condition=pb.Response.NOT_SERVING, message="killed"))
            return lost if one._cluster in self.dead else reply

        monkeypatch.setattr(SqliteStore, "_commit", committing)
        monkeypatch.setattr(Attributes, "change", changing)
        monkeypatch.setattr(Link, "call", calling)
        monkeypatch.setattr(server.Server, "handle", handling)

    def populate(self, name="shared", service="default", **options):
        """A file system with records of files, attributes, trash and garbage, but without data."""
        options = {"data": str(self.stack.folder / "objects"), **options}
        self.systems.create(name, service=service, **options)
        with Mount(self.session, name) as mount:
            for file in (b"kept", b"deleted"):
                number = mount.create(file)
            mount.change(set_xattr=pb.Xattr(inode=number, name=b"user.a", value=b"value"))
            mount.change(unlink=pb.Name(parent=layout.ROOT, name=b"deleted"))

    def attributes(self):
        return dict(Attributes(self.session, registry.DIRECTORY).scan(""))

    def forget(self, restored=None):
        """Gives the MDS earlier attributes, or none."""
        for key, value in sorted((dict.fromkeys(self.attributes()) | (restored or {})).items()):
            Attributes(self.session, registry.DIRECTORY).change({key: value})

    def step(self, service, step, name="shared", **fields):
        """One step of `fs move`."""
        with BlockingLink(self.session, name, registry.find(self.session, "", service.name)) as at:
            return at.call(move=pb.MoveStep(step=step, **fields))

    def owner(self, name="shared"):
        """Waits until no move is unfinished. Returns the only service with a record."""

        def having():
            found = [(one, one.record(name)) for one in self.services.values()]
            found = [(one, record) for one, record in found if record is not None]
            return found[0][0] if len(found) == 1 and not found[0][1].move.phase else None

        # A second look, because the stores are not read at the same moment.
        wait_until(lambda: having() and having(), "the end of the move", interval=0.01)
        return having()


class Mount:
    """What a mount does with its service."""

    def __init__(self, session, name="shared"):
        self.link, self._id, self._sequence = Link(session, name), int.from_bytes(os.urandom(7)), 0
        self.reserved = None

    def __enter__(self):
        try:
            self.call(open_session=pb.Session(id=self._id, client="test"))
        except BaseException:
            loop.wait(self.link.close())
            raise
        return self

    def __exit__(self, *_):
        self.call(close_session=pb.Empty())
        loop.wait(self.link.close())

    def call(self, **fields):
        request = pb.Request(session=self._id, **fields)
        return loop.wait(self.link.call(request, patience_s=LIMIT_S))

    def change(self, **fields):
        self._sequence += 1
        return self.call(sequence=self._sequence, **fields)

    def create(self, name):
        self.reserved = self.change(reserve=pb.Reserve(inodes=True, addresses=True))
        inode = pb.Inode(id=self.reserved.inode_ids.start, mode=stat.S_IFREG)
        self.change(create=pb.Create(at=pb.Name(parent=layout.ROOT, name=name), inode=inode))
        return inode.id

    def names(self):
        return list(self.call(list=pb.Page(inode=layout.ROOT)).names)
