# SPDX-License-Identifier: BSD-3-Clause
"""Where daemons have their unix sockets, and how a command on the same machine finds them.

Each data folder has a run folder of its own, named after it, in that of its user:

    /run/copygate/3f2a90c1/mds            the metadata server, baidu_std
    /run/copygate/3f2a90c1/mds.grpc       the same, gRPC
    /run/copygate/3f2a90c1/mds.about      which cluster that is (local_cluster.py)
    /run/copygate/3f2a90c1/chunkserver
    /run/copygate/3f2a90c1/data           a link to the data folder, for people

Who may enter the folder may do everything: it is for its user alone, or for a group as well. Its
names are short however long the data folder's is, since a socket's path has 107 bytes at most.
"""

import contextlib
import grp
import hashlib
import os
import re
import socket
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from gateway.daemon import local_cluster
from gateway.errors import ConfigError, InvalidArgumentError, UnavailableError
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.security import identity as identities

SYSTEM = Path("/run/copygate")
USERS = Path("/run/user")
MDS = "mds"
CHUNKSERVER = "chunkserver"
CHUNKSERVER_PATH_MAX = 56
NAME_MAX = 40
CONNECT_TIMEOUT_S = 2.0
Addresses = tuple[str, ...]
START_HINT = "start one with `copygate up`, or specify its MDS with --mds HOST:PORT"


def named_folder() -> Path | None:
    """COPYGATE_RUN_FOLDER, if it is set. No other run folder is then used or searched."""
    return user_folder() if os.environ.get("COPYGATE_RUN_FOLDER") else None


def user_folder() -> Path:
    """Where this user's run folders are; systemd says it for its services."""
    named = os.environ.get("COPYGATE_RUN_FOLDER") or os.environ.get("RUNTIME_DIRECTORY")
    if named:
        return Path(named.split(":")[0]).absolute()
    user = os.geteuid()
    if user == 0:
        return SYSTEM
    for base in (os.environ.get("XDG_RUNTIME_DIR"), str(USERS / str(user))):
        if base and os.access(base, os.W_OK):
            return Path(base) / "copygate"
    return Path(f"/tmp/copygate-{user}")  # noqa: S108 - whose it is is checked


@dataclass(frozen=True)
class RunFolder:
    """The sockets of one data folder."""

    path: Path

    def endpoint(self, name: str) -> Endpoint:
        return Endpoint(path=str(self.path / name))

    def mds(self, listen: str | None, grpc_listen: str | None) -> tuple[Addresses, Addresses]:
        """Where an MDS listens, for baidu_std and for gRPC: here, and where the options say."""
        here = self.endpoint(MDS)
        grpc = grpc_listen
        if listen is not None and grpc is None:
            grpc = str(parse_endpoint(listen, "--listen", any_port=True).grpc_beside)
        return (
            (str(here), *filter(None, [listen])),
            (str(here.grpc_beside), *filter(None, [grpc])),
        )


def chunkserver_socket(folder: RunFolder, name: str = CHUNKSERVER) -> str:
    """Where a chunkserver listens if nothing else is said. Raises InvalidArgumentError when the
    path is too long for the messages that name it, which are CurveBS's."""
    path = folder.endpoint(name).path
    if len(os.fsencode(path)) > CHUNKSERVER_PATH_MAX:
        raise InvalidArgumentError(
            "the path of the chunkserver's socket is too long",
            context={"path": path, "most": CHUNKSERVER_PATH_MAX},
            hint="set COPYGATE_RUN_FOLDER to a shorter path",
        )
    return f"unix:{path}"


def for_user_and_group(endpoint: Endpoint, group: str | None) -> None:
    """Lets this user open a unix socket that was bound, and a group if there is one."""
    if endpoint.is_unix:
        _give(Path(endpoint.path), group, 0o600, 0o660)


def _give(path: Path, group: str | None, alone: int, shared: int) -> None:
    if group is None:
        path.chmod(alone)
        return
    try:
        os.chown(path, -1, grp.getgrnam(group).gr_gid)
        path.chmod(shared)
    except KeyError as error:
        raise InvalidArgumentError(
            f"--group {group}: the group does not exist", hint="create it: addgroup --system NAME"
        ) from error
    except PermissionError as error:
        raise InvalidArgumentError(
            f"--group {group}: this user is not a member of the group",
            hint="specify a group that this user belongs to",
        ) from error


@contextlib.contextmanager
def run_folder(data: Path, group: str | None = None) -> Iterator[RunFolder]:
    """Makes the run folder of a data folder, which the caller holds. It goes at the end."""
    base = user_folder()
    _make(base, 0o755)
    path = base / hashlib.sha256(os.fsencode(data.resolve())).hexdigest()[:8]
    _make(path, 0o700)
    _give(path, group, 0o700, 0o750)
    with contextlib.suppress(FileExistsError):
        (path / "data").symlink_to(data.resolve())
    try:
        yield RunFolder(path)
    finally:
        # What else is there is another daemon's, which was there before us.
        if os.listdir(path) == ["data"]:  # noqa: PTH208
            (path / "data").unlink()
            path.rmdir()


def user_socket(name: str) -> Endpoint:
    """Where a server listens that has no data folder, and was not told where."""
    base = user_folder()
    _make(base, 0o755)
    return Endpoint(path=str(base / socket_name(name)))


def socket_name(name: str) -> str:
    """Its file's name there."""
    return re.sub(r"[^\w.-]", "-", name)[:NAME_MAX]


def _make(path: Path, mode: int) -> None:
    """A folder that nobody else has made, or could change."""
    try:
        with contextlib.suppress(FileExistsError):
            path.mkdir(mode, parents=True)
    except OSError as error:
        raise InvalidArgumentError(
            f"cannot create the run directory: {error.strerror}",
            context={"path": path},
            hint="set COPYGATE_RUN_FOLDER to a directory that this user can write to",
        ) from error
    if not _is_safe(path):
        raise InvalidArgumentError(
            "the run directory is not safe: another user may have created it",
            context={"path": path},
            hint="remove it, or set COPYGATE_RUN_FOLDER to another directory",
        )


@dataclass(frozen=True)
class Store:
    """A metadata server of this machine that this user may ask."""

    mds: Endpoint
    data: str

    def about(self) -> local_cluster.About | None:
        return local_cluster.read(Path(self.mds.path).parent)


def folders() -> list[Path]:
    """Where to look for what runs: this user's own comes first, then the system's, then that of the
    user who called sudo."""
    found = [user_folder()]
    if "COPYGATE_RUN_FOLDER" not in os.environ:
        found.append(SYSTEM)
        if os.geteuid() == 0 and (caller := os.environ.get("SUDO_UID")):
            found.append(USERS / caller / "copygate")
    return list(dict.fromkeys(found))


def stores() -> list[Store]:
    """Those that run, in the first one of `folders` that has any."""
    for base in folders():
        found = []
        for folder in sorted(base.iterdir()) if _is_safe(base) else []:
            mds = Endpoint(path=str(folder / MDS))
            if _is_served(mds):
                with contextlib.suppress(OSError):  # it ends in this moment
                    found.append(Store(mds, str((folder / "data").readlink())))
        if found:
            return found
    return []


def find_store() -> Store | None:
    """The store that is meant when none is named; None if none runs. Raises InvalidArgumentError
    when there are several."""
    found = stores()
    if len(found) > 1:
        raise InvalidArgumentError(
            f"{len(found)} clusters are running here: {', '.join(store.data for store in found)}",
            hint="select one with "
            + " or ".join(f"--mds {store.mds}" for store in found)
            + " (or COPYGATE_MDS)",
        )
    return found[0] if found else None


def the_store() -> Store:
    """The same, and an UnavailableError if none runs."""
    store = find_store()
    if store is None:
        raise UnavailableError("this user has no cluster running on this machine", hint=START_HINT)
    return store


def asked_mds(named: str | None, identity: str | None = None, grpc: str | None = None) -> str:
    """The metadata servers that a client asks: those that it names, else the store of this machine.

    `identity` and `grpc` are the client's options. Raises as `the_store` does, and
    InvalidArgumentError if only these options name a cluster, and it is not the local one.
    """
    if named is not None:
        return named
    store = the_store()
    explicit = identity or os.environ.get(identities.VARIABLE) or identities.NONE
    if conflict := _conflict(store, explicit, grpc):
        raise InvalidArgumentError(
            f"the cluster on this machine is not used, because {conflict}",
            hint=f"name the intended MDS with --mds HOST:PORT, or this one: --mds {store.mds}",
        )
    return str(store.mds)


def belongs_to_other(socket_path: str, mds: str) -> bool:
    """Whether a socket is in the run directory of another cluster's MDS than `mds`."""
    named = [parse_endpoint(text.strip(), "--mds") for text in mds.split(",")]
    return local_cluster.is_other(Path(socket_path).parent, named)


def mds_sockets(mds: str) -> list[Path]:
    """The sockets that the metadata servers `mds` have on this machine."""
    named = [parse_endpoint(text.strip(), "--mds") for text in mds.split(",")]
    found = [Path(one.path) for one in named if one.is_unix]
    for base in filter(_is_safe, [] if found else folders()):
        here = (about.parent for about in base.glob(f"*/{local_cluster.ABOUT}"))
        found += [folder / MDS for folder in here if not local_cluster.is_other(folder, named)]
    return found


def _conflict(store: Store, identity: str | None, grpc: str | None) -> str | None:
    """Which of the client's options names another cluster than the store."""
    about = store.about()
    if about is None:
        return None
    if grpc and belongs_to_other(store.mds.path, grpc):
        return f"--mds-grpc {grpc} is not its address"
    with contextlib.suppress(ConfigError):  # `cluster init` and `join` fill an empty directory
        found = identities.find(identity)
        if found is not None and about.is_other_than(found.principal.cluster):
            return f"the identity in {found.directory} belongs to another cluster"
    return None


def _is_safe(base: Path) -> bool:
    """Whether it is a folder that only this user, or whom root let, can have made and changed."""
    try:
        about, above = base.lstat(), base.parent.stat()
    except OSError:
        return False
    ours = about.st_uid in (0, os.geteuid()) or not above.st_mode & stat.S_IWOTH
    return stat.S_ISDIR(about.st_mode) and not about.st_mode & stat.S_IWOTH and ours


def _is_served(endpoint: Endpoint) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(CONNECT_TIMEOUT_S)
        try:
            probe.connect(endpoint.path)
        except TimeoutError:
            return True  # it lives, and has no time
        except OSError:
            return False
    return True
