# SPDX-License-Identifier: BSD-3-Clause
"""A real SMTP server on loopback, which keeps the mails that it accepts."""

import email
import email.policy
import ssl

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from support.process import free_port
from support.waiting import LIMIT_S


class MailServer:
    """`certificates` is a directory of support.etcd.make_certificates. With `password`, the server
    requires a login as "ann"."""

    def __init__(self, certificates, tls="starttls", password=None, lacks=()):
        self.mails, self.logins, self.refused = [], [], set()
        self.refusal = "450 4.2.0 Try again later"
        self.password, self.port = password, free_port()
        self.address = f"127.0.0.1:{self.port}"
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(certificates / "good.crt", certificates / "good.key")
        self._controller = Controller(
            self,
            hostname="127.0.0.1",
            port=self.port,
            server_hostname="mail.test",
            ready_timeout=LIMIT_S,
            ssl_context=context if tls == "implicit" else None,
            tls_context=context if tls == "starttls" else None,
            require_starttls=tls == "starttls",
            authenticator=self._authenticate,
            auth_exclude_mechanism=lacks,
            auth_require_tls=tls == "starttls",
        )

    def __enter__(self):
        self._controller.start()
        return self

    def __exit__(self, *_):
        self._controller.stop()

    def take(self):
        """The mails since the last call."""
        mails, self.mails = self.mails, []
        return mails

    def _authenticate(self, server, session, envelope, mechanism, data):
        self.logins.append((data.login.decode(), data.password.decode()))
        return AuthResult(success=self.logins[-1] == ("ann", self.password), handled=False)

    async def handle_RCPT(self, server, session, envelope, address, options):  # noqa: N802
        if self.password and not session.authenticated:
            return "530 5.7.0 Authentication required"
        if address in self.refused:
            return self.refusal
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):  # noqa: N802
        assert envelope.content.isascii()
        self.mails.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"


def body(mail, kind="plain"):
    return mail.get_body((kind,)).get_content()
