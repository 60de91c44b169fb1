# SPDX-License-Identifier: BSD-3-Clause
"""Says where this server's web page is, and creates the link for a first login."""

import contextlib
from dataclasses import dataclass, field

from gateway.api.logins import Logins
from gateway.base.results import OMIT_IF_NONE
from gateway.errors import CopygateError
from gateway.security import certificates, pem
from gateway.setup import state
from gateway.setup.observe import configuration

LINK_S = 3600
"""As long as the token, so that the link outlasts the setup of the other machines."""


@dataclass(frozen=True, slots=True)
class WebPage:
    url: str
    fingerprint: str
    """The SHA-256 of the certificate, as browsers show it."""
    link: str | None = field(default=None, repr=False, metadata=OMIT_IF_NONE)
    """It logs one browser in as this server's administrator."""


def describe(local: state.Local, *, with_link: bool) -> WebPage | None:
    """None unless the page is at the address that setup has chosen. This never fails a setup."""
    listen, page = local.applied.settings.get("web", {}).get("listen"), None
    with contextlib.suppress(CopygateError, ValueError):
        table = configuration().get("web", {})
        if listen is None or table.get("listen") != listen or "tls_cert" not in table:
            return None
        certificate = pem.read(table["tls_cert"], pem.CERTIFICATE, "the TLS certificate")
        url = table.get("url", f"https://{listen}").rstrip("/")
        page = WebPage(url, certificates.fingerprint(certificate).hex())
        if with_link:
            with state.session(local.servers, "admin") as admin:
                link = Logins(admin).create("link", LINK_S).link(url)
            page = WebPage(url, page.fingerprint, link)
    return page
