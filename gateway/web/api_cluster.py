# SPDX-License-Identifier: BSD-3-Clause
"""The API of the cluster as a whole: health, disks, file systems, users, events and jobs."""

from typing import Annotated

from fastapi import APIRouter, Path

from gateway.api import problems
from gateway.api.copysets import Copyset, Copysets, Retirement
from gateway.api.logins import Login
from gateway.api.users import UserInfo
from gateway.errors import NotFoundError
from gateway.fs.registry import DIRECTORY
from gateway.fs.report import FileSystemInfo
from gateway.health.activity import Activity, VolumeLoad
from gateway.health.machines import Machine
from gateway.health.status import Chunkserver, Pool, Status
from gateway.library.filesystems import FileSystems
from gateway.web.jobs import Job
from gateway.web.routes import Page, Selected, route
from gateway.web.site import User

router = APIRouter(tags=["Cluster"])
_Id = Annotated[int, Path(ge=1, lt=1 << 32)]


@route(router, "GET /login")
def get_login(user: User) -> Login:
    """The caller's user, roles and scope."""
    return user.login


@route(router, "GET /status")
def get_status(user: User) -> Status:
    """As `copygate status`."""
    return user.cluster.status()


@route(router, "GET /problems")
def get_problems(user: User) -> problems.Report:
    """As `copygate cluster check`."""
    return problems.check(user.session)


@route(router, "GET /activity")
def get_activity(user: User) -> Activity:
    """The IO of all clients in the last ten minutes."""
    return user.cluster.activity()


@route(router, "GET /volume-load")
def list_volume_load(user: User, selection: Selected) -> Page[VolumeLoad]:
    """As `copygate top`."""
    return selection.page(user.cluster.volume_load())


@route(router, "GET /pools")
def list_pools(user: User, selection: Selected) -> Page[Pool]:
    """As `copygate pool list`."""
    return selection.page(user.cluster.pools.list())


@route(router, "GET /machines")
def list_machines(user: User, selection: Selected) -> Page[Machine]:
    """As `copygate machine list`."""
    return selection.page(user.cluster.machines())


@route(router, "GET /chunkservers")
def list_chunkservers(user: User, selection: Selected) -> Page[Chunkserver]:
    """The chunkservers of `copygate status`."""
    return selection.page(user.cluster.status().chunkservers)


@route(router, "PUT /retirements/{chunkserver}")
def retire_chunkserver(user: User, chunkserver: _Id) -> Retirement:
    """As `copygate retire`. The replicas move in the background."""
    return Copysets(user.session).retire(chunkserver)


@route(router, "DELETE /retirements/{chunkserver}")
def cancel_retirement(user: User, chunkserver: _Id) -> Retirement:
    """As `copygate retire --cancel`."""
    return Copysets(user.session).cancel_retirement(chunkserver)


@route(router, "DELETE /chunkservers/{chunkserver}")
def forget_chunkserver(user: User, chunkserver: _Id) -> Retirement:
    """As `copygate retire --forget`."""
    return Copysets(user.session).forget(chunkserver)


@route(router, "GET /replica-moves")
def list_replica_moves(user: User, selection: Selected) -> Page[Copyset]:
    """The copysets of which a replica is being moved or rebuilt."""
    return selection.page(Copysets(user.session).list(changing=True))


@route(router, "GET /filesystems")
def list_filesystems(user: User, selection: Selected) -> Page[FileSystemInfo]:
    """As `copygate fs list`."""
    # The file metadata service knows only the web server, so the scope is applied here.
    with user.site.slow_request():
        found = FileSystems(user.site.session).list()
    return selection.page(
        (one for one in found if user.login.may_see(f"{DIRECTORY}/{one.name}")),
        shown=lambda one: (one.name, one.data, one.state, one.service != "default" and one.service),
    )


@route(router, "GET /users")
def list_users(user: User, selection: Selected) -> Page[UserInfo]:
    """As `copygate user list`."""
    return selection.page(
        user.cluster.users.list(),
        shown=lambda one: (one.name, one.state, *one.roles, *(entry.path for entry in one.scope)),
    )


@route(router, "GET /jobs")
def list_jobs(user: User, selection: Selected) -> Page[Job]:
    """The caller's recent jobs on this server, or everyone's for an administrator."""
    return selection.page(user.site.jobs.of(user.login))


@route(router, "GET /jobs/{job_id}")
def get_job(user: User, job_id: str) -> Job:
    """A job's progress, result or error."""
    for job in user.site.jobs.of(user.login):
        if job.id == job_id:
            return job
    raise NotFoundError(
        "this web server does not know the job",
        hint="if the server was restarted, the job may be incomplete; start it again",
    )


@route(router, "DELETE /jobs/{job_id}", 202)
def cancel_job(user: User, job_id: str) -> Job:
    """Asks a job to stop. Its state changes when it has."""
    job = get_job(user, job_id)
    job.cancel.set()
    return job
