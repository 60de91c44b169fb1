# SPDX-License-Identifier: BSD-3-Clause
"""Sends a document as a mail, through an SMTP server."""

import base64
import contextlib
import hashlib
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from email import policy, utils
from email.headerregistry import Address
from typing import Any
lazy import smtplib
lazy from email.header import Header
lazy from email.message import EmailMessage

from gateway.errors import AccessError, ConfigError, CopygateError, UnavailableError, reason_of
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.textfile import read_secret, read_text
lazy from gateway.report.document import Document, as_html, as_text, printable
lazy from gateway.rpc.tls import lenient

STARTTLS, IMPLICIT, NONE = "starttls", "implicit", "none"
PORTS = {STARTTLS: 587, IMPLICIT: 465, NONE: 25}
REQUIRED = ("to", "from", "smtp")
"""The keys of the [report] table that mail needs."""
TIMEOUT_S = 30
ACCEPT_TIMEOUT_S = 600
"""RFC 5321, 4.5.3.2.6: a client that gives up sooner sends duplicates."""

# Refolding a header would decode the encoded words in a name.
_POLICY = policy.SMTP.clone(cte_type="7bit", refold_source="none")


def parse_addresses(text: str, what: str) -> list[Address]:
    """Reads addresses such as `Ann <ann@example.com>`, separated by commas or semicolons."""
    with contextlib.suppress(ValueError, IndexError, AttributeError):  # all raised by the parser
        header = policy.default.header_factory("To", text.replace(";", ",").strip(" ,"))
        found = [*header.addresses]
        if found and not header.defects and all(a.domain and a.addr_spec.isascii() for a in found):
            return found
    raise ConfigError(
        f"{what} is not a valid mail address: {text!r}",
        hint="write it as ops@example.com, in ASCII, with commas between several addresses",
    )


@dataclass(frozen=True, slots=True)
class Smtp:
    """A mail server, and how to use it."""

    endpoint: Endpoint
    tls: str
    context: ssl.SSLContext
    sender: Address
    user: str | None
    password: str = field(repr=False)

    @classmethod
    def configure(
        cls,
        server: str,
        sender: str,
        *,
        tls: str | None = None,
        ca_file: str | None = None,
        user: str | None = None,
        password_file: str | None = None,
    ) -> Smtp:
        """`server` is HOST or HOST:PORT. Raises ConfigError or InvalidArgumentError."""
        if (user is None) != (password_file is None):
            raise ConfigError("smtp_user and smtp_password_file must be set together")
        if user is not None and tls == NONE:
            raise ConfigError(
                "the SMTP password is not sent without TLS", hint="remove smtp_tls, or smtp_user"
            )
        if "/" in server or server.startswith("unix:"):
            raise ConfigError(f"smtp must be HOST or HOST:PORT, not {server!r}")
        if ":" not in server.rpartition("]")[2]:
            server = f"{server}:{PORTS[tls or STARTTLS]}"
        endpoint = parse_endpoint(server, "smtp")
        first, *others = parse_addresses(sender, "from")
        if others:
            raise ConfigError(f"from must be one mail address, not {sender!r}")
        return cls(
            endpoint,
            tls or (IMPLICIT if endpoint.port == PORTS[IMPLICIT] else STARTTLS),
            _tls_context(ca_file),
            first,
            user,
            read_secret(password_file, "the SMTP password file") if password_file else "",
        )

    @property
    def fingerprint(self) -> str:
        """Changes with each setting that the server can object to."""
        settings = str(self.endpoint), self.tls, str(self.sender), self.user, self.password
        return hashlib.sha256(repr(settings).encode()).hexdigest()

    def send(self, document: Document, recipient: Address) -> None:
        """Returns when the server has accepted the mail. Raises UnavailableError, or AccessError
        for a refused login. Their context has the code of the server's `reply`, or 0."""
        message = compose(document, self.sender, recipient)
        try:
            with contextlib.closing(self._connect()) as client:
                if self.tls == STARTTLS:
                    client.starttls(context=self.context)  # raises if the server lacks it
                if self.user is not None:
                    _log_in(client, self.user, self.password)
                if client.sock is not None:
                    client.sock.settimeout(ACCEPT_TIMEOUT_S)
                client.sendmail(self.sender.addr_spec, [recipient.addr_spec], message.as_bytes())
                with contextlib.suppress(OSError):
                    client.quit()
        except OSError as error:
            raise self._explain(error, recipient) from error

    def _connect(self) -> smtplib.SMTP:
        host, port = self.endpoint.host, self.endpoint.port
        if self.tls == IMPLICIT:
            return smtplib.SMTP_SSL(host, port, timeout=TIMEOUT_S, context=self.context)
        return smtplib.SMTP(host, port, timeout=TIMEOUT_S)

    def _explain(self, error: OSError, recipient: Address) -> CopygateError:
        kind: type[CopygateError] = UnavailableError
        code = 0
        reason, hint = reason_of(error), "check smtp and smtp_tls, and the mail server's log"
        if isinstance(error, ssl.SSLCertVerificationError):
            reason = f"the server's certificate is not trusted: {error.verify_message}"
            hint = "set smtp to a name in the certificate, and smtp_ca to its authority"
        elif isinstance(error, smtplib.SMTPRecipientsRefused):
            code, text = error.recipients[recipient.addr_spec]
            reason = _reply(code, text)
            hint = "check the address, and whether the server needs smtp_user"
        elif isinstance(error, smtplib.SMTPResponseException):
            code, reason = error.smtp_code, _reply(error.smtp_code, error.smtp_error)
        if isinstance(error, smtplib.SMTPAuthenticationError):
            kind, hint = AccessError, "check smtp_user and smtp_password_file"
        message = f"cannot send mail to {recipient.addr_spec}: {printable(reason).rstrip('.')}"
        context = {"server": str(self.endpoint)}
        return kind(message, context=context, hint=hint, details={"reply": code})


def from_settings(values: Mapping[str, Any]) -> tuple[Smtp, list[Address]]:
    """The server and the recipients of a [report] table that has the REQUIRED keys."""
    to = values["to"] if isinstance(values["to"], str) else ",".join(values["to"])
    recipients = parse_addresses(to, "to")
    server = Smtp.configure(
        values["smtp"],
        values["from"],
        tls=values.get("smtp_tls"),
        ca_file=values.get("smtp_ca"),
        user=values.get("smtp_user"),
        password_file=values.get("smtp_password_file"),
    )
    return server, recipients


def compose(document: Document, sender: Address, recipient: Address) -> EmailMessage:
    """A mail with the document as text and as HTML."""
    message = EmailMessage(_POLICY)
    subject = printable(document.title)
    charset = "us-ascii" if subject.isascii() and "=?" not in subject else "utf-8"
    message.set_raw("Subject", Header(subject, charset, header_name="Subject").encode())
    message["From"], message["To"] = sender, recipient
    message["Date"] = utils.formatdate(localtime=True)
    message.set_raw("Message-ID", utils.make_msgid(domain=sender.domain))
    message["Auto-Submitted"] = "auto-generated"
    message.set_content(as_text(document))
    message.add_alternative(as_html(document), subtype="html")
    return message


def _tls_context(ca_file: str | None) -> ssl.SSLContext:
    if ca_file is None:
        return lenient(ssl.create_default_context())
    pem = read_text(ca_file, "the SMTP server's authority").encode("ascii", "ignore").decode()
    with contextlib.suppress(ssl.SSLError):
        if pem:  # without data, the context would trust the system's authorities
            return lenient(ssl.create_default_context(cadata=pem))
    raise ConfigError("smtp_ca has no certificate in PEM format", context={"file": ca_file})


def _log_in(client: smtplib.SMTP, user: str, password: str) -> None:
    if (user + password).isascii():
        client.login(user, password)
        return
    client.ehlo_or_helo_if_needed()  # smtplib encodes only ASCII, but RFC 4616 specifies UTF-8
    if "PLAIN" in client.esmtp_features.get("auth", "").upper().split():
        code, text = client.docmd("AUTH PLAIN", _base64(f"\0{user}\0{password}"))
    else:
        code, text = client.docmd("AUTH LOGIN")
        for answer in (user, password):
            if code == 334:
                code, text = client.docmd(_base64(answer))
    if code != 235:
        raise smtplib.SMTPAuthenticationError(code, text)


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _reply(code: int, text: bytes | str) -> str:
    words = text.decode(errors="replace") if isinstance(text, bytes) else text
    return f"the server answered {code} {' '.join(words.split())}"
