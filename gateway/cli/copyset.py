# SPDX-License-Identifier: BSD-3-Clause
"""`copygate copyset` and `copygate retire`: the placement of replicas and leaders."""

from collections.abc import Sequence

import click

from gateway.cli.app import App, pairs, pass_app, table
from gateway.errors import InvalidArgumentError
lazy from gateway.api import copysets as api
lazy from gateway.api.copysets import Copysets

Copyset = tuple[int, int]


class CopysetType(click.ParamType[Copyset]):
    """A copyset, written POOL-NUMBER as `copygate status` does."""

    name = "copyset"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> Copyset:
        try:
            return api.parse_id(value if isinstance(value, tuple) else str(value))
        except InvalidArgumentError as error:
            self.fail(error.message, param, ctx)


COPYSET = CopysetType()
CHUNKSERVER = click.IntRange(1, (1 << 32) - 1)
WAIT = click.option("--wait", is_flag=True, help="Wait for completion and show the progress.")


@click.group()
def copyset() -> None:
    """Show and change the placement of replicas."""


@copyset.command("list")
@click.option("--chunkserver", type=CHUNKSERVER, help="List only the copysets of this chunkserver.")
@click.option(
    "--unhealthy", is_flag=True,
    help="List only copysets that are unhealthy or are being changed.",
)  # fmt: skip
@pass_app
def list_copysets(app: App, chunkserver: int | None, unhealthy: bool) -> None:
    """List the copysets and their members.

    Leaders are marked with *, learners with + and offline members with !.
    """
    found = Copysets(app).list(chunkserver=chunkserver)
    none = f"all {len(found)} copysets are healthy" if unhealthy and found else "no copysets"
    if unhealthy:
        found = [c for c in found if c.state != "healthy" or c.change]
    columns = ("copyset", "state", "members", ">term", ">log", "change")
    app.emit(found, lambda: table(columns, map(_row, found), none))


def _row(c: api.Copyset) -> tuple[object, ...]:
    marks = {"leader": "*", "learner": "+"}
    ids = (f"{m.chunkserver}{marks.get(m.role, '')}{'' if m.online else '!'}" for m in c.members)
    return c.copyset, c.state, " ".join(ids), _dash(c.term), _dash(c.last_index), c.change or ""


def _dash(number: int | None) -> object:
    return "-" if number is None else number


@copyset.command("show")
@click.argument("copyset", type=COPYSET)
@pass_app
def show(app: App, copyset: Copyset) -> None:
    """Show the members of a copyset and their progress.

    COPYSET is an ID such as 1-4.
    """
    found = Copysets(app).get(copyset)
    app.emit(found, lambda: _show(found))


def _show(found: api.Copyset) -> None:
    pairs(
        [
            ("copyset", found.copyset),
            ("state", found.state),
            ("leader", found.leader or "none"),
            ("term", _dash(found.term)),
            ("last entry", _dash(found.last_index)),
            ("change", found.change or "none"),
        ]
    )
    click.echo()
    columns = ("chunkserver", "zone", "role", "state", ">behind", ">member", "address")
    table(columns, map(_member_row, found.members), "no members")


def _member_row(m: api.Member) -> tuple[object, ...]:
    state = "copying" if m.copying else "online" if m.online else "offline"
    address = "" if (m.address or "").startswith("unix:") else m.address or "unknown"
    return m.chunkserver, m.zone, m.role, state, _dash(m.behind), m.member, address


@copyset.command("move")
@click.argument("copyset", type=COPYSET)
@click.option(
    "--from", "source", type=CHUNKSERVER, required=True,
    help="Chunkserver that has the replica.",
)  # fmt: skip
@click.option(
    "--to", "target", type=CHUNKSERVER, required=True,
    help="Chunkserver that receives the replica.",
)  # fmt: skip
@WAIT
@pass_app
def move(app: App, copyset: Copyset, *, source: int, target: int, wait: bool) -> None:
    """Move a replica of a copyset to another chunkserver.

    The new replica copies all data before it becomes a voting member. Only then is the old replica
    removed. I/O continues during the move, and the move survives a restart of any process. Run
    `copygate copyset show` to see the progress.

    The destination must be in the copyset's pool, share no zone with another member, and have
    enough free space.
    """
    found = Copysets(app).move(copyset, source, target, wait=wait, notice=app.note)
    state = f"is on chunkserver {target}"
    if found.change:
        state = f"is moving; see: copygate copyset show {found.copyset}"
    app.emit(found, lambda: click.echo(f"copyset {found.copyset} {state}"))


@copyset.command("cancel")
@click.argument("copyset", type=COPYSET)
@pass_app
def cancel(app: App, copyset: Copyset) -> None:
    """Cancel the move of a replica.

    The new replica of COPYSET is removed, and the old replica stays.
    """
    found = Copysets(app).cancel_move(copyset)
    app.emit(found, lambda: click.echo(f"cancelled the move of copyset {found.copyset}"))


@copyset.command("transfer")
@click.argument("copyset", type=COPYSET)
@click.option(
    "--to", "target", type=CHUNKSERVER, required=True,
    help="Chunkserver that becomes the leader.",
)  # fmt: skip
@pass_app
def transfer(app: App, copyset: Copyset, *, target: int) -> None:
    """Transfer the leadership of a copyset to another member.

    I/O does not pause. The command waits until the transfer is complete.
    """
    found = Copysets(app).transfer_leader(copyset, target)
    app.emit(found, lambda: click.echo(f"chunkserver {target} leads copyset {found.copyset}"))


@copyset.command("force")
@click.argument("copysets", type=COPYSET, nargs=-1, metavar="[COPYSET]...")
@click.option("--all", "every", is_flag=True, help="Select all copysets that have no majority.")
@click.option(
    "--give-up", is_flag=True, help="Give up the data of copysets that have no replica online."
)
@click.option("--dry-run", is_flag=True, help="Show what would be lost, and change nothing.")
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@WAIT
@pass_app
def force(
    app: App,
    copysets: tuple[Copyset, ...],
    *,
    every: bool,
    give_up: bool,
    dry_run: bool,
    yes: bool,
    wait: bool,
) -> None:
    """Force copysets back into service without a majority.

    Use this command only if the other replicas are permanently lost. A copyset that has lost the
    majority of its replicas stops, because the remaining replica may lack writes that the lost
    replicas acknowledged. This command accepts that loss and makes the remaining replica the only
    member. New replicas are then copied from it. The command names the volumes that may lack
    writes, fences their clients, and holds the volumes until you run `copygate volume accept`.

    A copyset that has no replica left is given up. The command names the volumes that lose data,
    and IO to their lost ranges fails from then on, also in snapshots. This needs --give-up, unless
    the chunkservers are retired and other disks have taken their addresses.

    Lost replicas that return later are deleted. First make sure that the lost chunkservers stay
    off.
    """
    if every == bool(copysets):
        raise click.UsageError("specify either copysets or --all")
    losses = Copysets(app).losses(None if every else copysets, give_up=give_up)
    lines = [*map(str, losses)]
    volumes = sorted({path for loss in losses for path in loss.volumes})
    damaged = {path for loss in losses if not loss.survivor for path in loss.volumes}
    lines += (
        f"{path} loses data" if path in damaged else f"{path} may lack writes, and will be held"
        for path in volumes
    )
    if dry_run or not losses:
        app.emit(losses, lambda: click.echo("\n".join(lines) or "every copyset has a majority"))
        return
    for line in lines:
        app.note(line)
    if not yes:
        app.confirm("Continue without the lost replicas?")
    names = [loss.copyset for loss in losses]
    losses = Copysets(app).force(
        names, if_losses=None if yes else losses, give_up=give_up, wait=wait, notice=app.note
    )
    app.emit(losses, lambda: _show_forced(losses))


def _show_forced(losses: Sequence[api.Loss]) -> None:
    if forced := sum(1 for loss in losses if loss.survivor):
        click.echo(f"{forced} copysets continue with one replica until new replicas are created")
        click.echo("see: copygate copyset list")
    if any(loss.survivor and loss.volumes for loss in losses):
        click.echo("stop the held volumes' clients, then run: copygate volume accept VOLUME")
    if forced < len(losses):
        click.echo(f"{len(losses) - forced} copysets were given up; see: copygate status")


@click.command()
@click.argument("chunkserver", type=CHUNKSERVER)
@click.option(
    "--to", "target", type=CHUNKSERVER,
    help="Chunkserver that receives the replicas (default: the emptiest suitable disks). A copyset "
    "that already has a member in its zone goes to another disk.",
)  # fmt: skip
@click.option(
    "--cancel", is_flag=True,
    help="Cancel the retirement. Replicas that have not moved yet stay on the chunkserver.",
)  # fmt: skip
@click.option(
    "--forget", is_flag=True,
    help="Stop listing a chunkserver that is empty and permanently removed.",
)  # fmt: skip
@WAIT
@pass_app
def retire(
    app: App, chunkserver: int, *, target: int | None, cancel: bool, forget: bool, wait: bool
) -> None:
    """Move all replicas off a chunkserver before its removal.

    The command also works for a lost chunkserver. CHUNKSERVER receives no new replicas. The
    destinations are in the same pool, and the members of each copyset stay in different zones. The
    command refuses if the data does not fit.

    A wiped disk rejoins the cluster as a new chunkserver. To move the replicas to it, run `copygate
    retire OLD --to NEW`.
    """
    if (cancel or forget) and (target is not None or wait or (cancel and forget)):
        raise click.UsageError(
            f"--{'cancel' if cancel else 'forget'} cannot be used with other options"
        )
    name = f"chunkserver {chunkserver}"
    if cancel:
        result = Copysets(app).cancel_retirement(chunkserver)
        text = f"cancelled the retirement of {name}"
    elif forget:
        result = Copysets(app).forget(chunkserver)
        text = f"removed {name} from the list"
    else:
        result = Copysets(app).retire(chunkserver, target=target, wait=wait, notice=app.note)
        text = f"{name} is empty; after you remove it, run: copygate retire {chunkserver} --forget"
        if result.copysets:
            see = f"copygate copyset list --chunkserver {chunkserver}"
            text = f"moving {result.copysets} replicas off {name}; see: {see}"
    app.emit(result, lambda: click.echo(text))
