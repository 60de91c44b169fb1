# SPDX-License-Identifier: BSD-3-Clause
"""What `copygate up` says when it is ready."""

import shlex
from typing import Any

import click

from gateway.cli.daemons import REACHED


def tell(ready: dict[str, Any]) -> None:
    click.echo(f"copygate is ready after {ready['seconds']:.2f} s; data in {ready['data']}")
    users = f"this user and group {ready['group']}" if ready["group"] else "this user only"
    click.echo(f"  access       {users}, on this machine")
    for address in ready["tcp"]:
        click.echo(f"  warning      {REACHED.format(address)}")
    if ready["replicas"] > 1:
        click.echo(f"  replicas     {ready['replicas']}")
    if ready["metrics"]:
        click.echo(f"  metrics      {ready['metrics']}, for Prometheus")
    if ready.get("web_login"):
        click.echo(f"  web          {ready['web_login']}")
        click.echo("               This link logs in once. For another, run: copygate web login")
    elif ready.get("web"):
        click.echo(f"  web          {ready['web']}  (copygate web login)")
    mode = ", read-only" if ready["read_only"] else ""
    for name, uri in ready["volumes"].items():
        click.echo(f"  volume       {name}{mode}: {uri or 'not served over NBD'}")
    uris = [uri for uri in ready["volumes"].values() if uri]
    for name, served in (ready["iscsi"] or {}).items():
        state = f"NOT served: {served['reason']}" if served["reason"] else served["uri"]
        click.echo(f"  iSCSI        {name}{mode}: {state}")
        portal = served["portals"][0]
        if not served.get("restricted"):
            click.echo(f"  warning      any initiator can log in at {portal} without a secret")
    if ready["nbd"] and not uris:
        add = "create NAME SIZE" if ready["chunkserver"] else "link NAME rbd:POOL/IMAGE"
        click.echo(f"  NBD          {ready['nbd_of_name']}  (copygate volume {add})")
    if (ready["nbd"] or "").startswith("nbds"):
        click.echo("NBD clients need TLS credentials; see `copygate manual nbd`.")
    elif uris:
        click.echo("Try:")
        click.echo(f"  URI={shlex.quote(uris[0])}")
        click.echo('  fio --name=t --ioengine=nbd --uri="$URI" --rw=randread --bs=4k --iodepth=32')
        click.echo('  qemu-system-x86_64 -drive file="$URI",format=raw,if=virtio ...')
        click.echo('  qemu-img convert -n -O raw disk.qcow2 "$URI"')
        click.echo('  nbdcopy disk.raw "$URI"')
    for served in list((ready["iscsi"] or {}).values())[:1]:
        portal = served["portals"][0]
        click.echo("Try iSCSI (NBD and iSCSI fence each other, so use only one per volume):")
        click.echo(f"  iscsiadm -m discovery -t sendtargets -p {portal}")
        click.echo(f"  iscsiadm -m node -T {served['iqn']} -p {portal} --login")
        click.echo(f"  qemu-system-x86_64 -drive file={served['uri']},format=raw,if=virtio ...")
    click.echo("Press Ctrl-C to stop.")
