# SPDX-License-Identifier: BSD-3-Clause
"""Renews the identity in a Kubernetes Secret. Pods mount it read-only and see the new files."""

import asyncio
import base64
import json
import logging
import os
import ssl
import tempfile
import urllib.request
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from gateway.base import renewal
from gateway.client.security import SecurityClient
from gateway.errors import ConfigError, CopygateError, reason_of
from gateway.rpc.endpoint import written
from gateway.rpc.tls import lenient
from gateway.security import directory
from gateway.security.identity import AUTHORITY_FILE, PEM_FILE, Identity

log = logging.getLogger("gateway.csi")

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
TIMEOUT_S = 30.0
CHECK_S = 300.0
"""Longer than a kubelet takes to update a mounted Secret."""


@dataclass(frozen=True)
class Secret:
    """A Secret in the pod's namespace, reached with the pod's service account."""

    name: str
    server: str
    account: Path = ACCOUNT

    @staticmethod
    def in_this_pod(name: str) -> Secret:
        host, port = (os.environ.get(f"KUBERNETES_SERVICE_{part}") for part in ("HOST", "PORT"))
        if not host or not port or not port.isdigit():
            raise ConfigError("--identity-secret works only in a Kubernetes pod")
        return Secret(name, written(host, int(port)))

    def put(self, files: dict[str, bytes]) -> None:
        """Replaces files of the Secret. Raises OSError."""
        data = {name: base64.b64encode(value).decode() for name, value in files.items()}
        namespace = (self.account / "namespace").read_text().strip()
        token = (self.account / "token").read_text().strip()
        request = urllib.request.Request(
            f"https://{self.server}/api/v1/namespaces/{namespace}/secrets/{quote(self.name, '')}",
            json.dumps({"data": data}).encode(),
            {"Authorization": f"Bearer {token}", "Content-Type": "application/merge-patch+json"},
            method="PATCH",
        )
        trust = lenient(ssl.create_default_context(cafile=self.account / "ca.crt"))
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=trust)
        )
        opener.open(request, timeout=TIMEOUT_S).close()


async def renew(
    identity: Identity,
    address: str,
    secret: Secret,
    work: Callable[[Identity, SecurityClient], Awaitable[None]] = renewal.renew,
) -> None:
    """Lets `work` renew a copy of the identity, and stores the result in the Secret.

    The old key and certificate stay valid until they expire.
    """
    present = identity.read(fresh=True)
    with tempfile.TemporaryDirectory() as temporary:
        directory.install(Path(temporary), present.certificate, present.key, present.authority, ())
        copy = Identity(Path(temporary))
        async with SecurityClient(address, copy) as client:
            await work(copy, client)
        renewed = copy.read()
    if renewed != present:
        files = {PEM_FILE: renewed.certificate + renewed.key, AUTHORITY_FILE: renewed.authority}
        await asyncio.to_thread(secret.put, files)
        log.info("renewed the identity in the Secret %s", secret.name)


async def keep_renewed(identity: Identity, address: str, secret: Secret) -> None:
    """Runs until it is cancelled. `address` is the gRPC address of the MDS."""
    while True:
        try:
            await renew(identity, address, secret, renewal.update)
        except (CopygateError, OSError) as error:
            log.warning(
                "cannot update the identity in the Secret %s, which expires on %s: %s",
                *(secret.name, f"{identity.principal.expires:%Y-%m-%d}", reason_of(error)),
            )
        await asyncio.sleep(CHECK_S)
