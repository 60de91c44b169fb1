# SPDX-License-Identifier: BSD-3-Clause
"""The report's mail and URLs: TLS, login, names, and what the timer sends when."""
# ruff: noqa: S106

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from html.parser import HTMLParser

import pytest
from gateway.proto.cluster_pb2 import ClusterStatusResponse
from support.etcd import make_certificates
from support.mail import MailServer, body
from support.waiting import wait_until
from support.webhook import SECRET, Webhook

from gateway.errors import AccessError, ConfigError, UnavailableError
from gateway.health import failed_units
from gateway.report import alerts, ledger, mailing, wording
from gateway.report.document import Document, Section, printable
from gateway.report.result import DailyReport, Fault
from gateway.report.smtp import Smtp, parse_addresses
from gateway.report.urls import parse_urls, prepare_process

NOON = datetime(2027, 3, 1, 12, tzinfo=UTC)
HELLO = Document("hello", "text", ())
[OPS] = parse_addresses("ops@example.com", "to")


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certificates")
    make_certificates(folder)
    return folder


@pytest.fixture
def client(certificates, tmp_path):
    def make(server, ca="good", password=None, address=None, **options):
        if password:
            (tmp_path / "password").write_text(f"{password}\r\n", encoding="utf-16")
            options |= {"user": "ann", "password_file": str(tmp_path / "password")}
        ca_file = ca and str(certificates / f"{ca}-ca.crt")
        return Smtp.configure(
            address or server.address, "cg@example.com", ca_file=ca_file, **options
        )

    return make


@pytest.mark.parametrize("password", ["secret", "sécret 密"])
@pytest.mark.parametrize("tls", ["starttls", "implicit"])
def test_mail_needs_the_right_password_over_tls(certificates, client, tls, password):
    with MailServer(certificates, tls, password) as server:
        with pytest.raises(AccessError, match="535"):
            client(server, tls=tls, password=f"{password}!").send(HELLO, OPS)
        with pytest.raises(UnavailableError, match="530"):
            client(server, tls=tls).send(HELLO, OPS)
        client(server, tls=tls, password=password).send(HELLO, OPS)
        assert [mail["Subject"] for mail in server.mails] == ["hello"]


@pytest.mark.parametrize("tls", ["starttls", "implicit"])
def test_nothing_is_sent_to_a_server_with_an_untrusted_certificate(certificates, client, tls):
    with MailServer(certificates, tls, "secret") as server:
        for wrong in ({"ca": "other"}, {"ca": None}, {"address": f"localhost:{server.port}"}):
            with pytest.raises(UnavailableError, match="not trusted"):
                client(server, tls=tls, password="secret", **wrong).send(HELLO, OPS)
        assert server.mails == server.logins == []


def test_plain_server_is_used_only_on_request_and_without_a_password(certificates, client):
    with MailServer(certificates, "none") as server:
        with pytest.raises(UnavailableError, match="STARTTLS"):
            client(server, password="secret").send(HELLO, OPS)
        with pytest.raises(ConfigError, match="TLS"):
            client(server, tls="none", password="secret")
        assert server.mails == server.logins == []
        client(server, tls="none").send(HELLO, OPS)
        assert len(server.mails) == 1


@pytest.mark.parametrize(
    ("address", "tls", "expected"),
    [
        ("mail", None, (587, "starttls")),
        ("mail:465", None, (465, "implicit")),
        ("[::1]", "implicit", (465, "implicit")),
        ("mail:25", None, (25, "starttls")),
    ],
)
def test_port_and_tls_follow_from_each_other(address, tls, expected):
    smtp = Smtp.configure(address, "cg@example.com", tls=tls)
    assert (smtp.endpoint.port, smtp.tls) == expected


@pytest.mark.parametrize("text", ["", "ops", "a@", "a@b c@d", "a@b\nBcc: c@d", "ö@b", "<a@b"])
def test_invalid_address_is_refused(text):
    with pytest.raises(ConfigError):
        parse_addresses(text, "to")


def test_addresses_are_read_as_outlook_writes_them():
    found = parse_addresses('"Müller, Jo" <jo@example.com>; ops@example.com;', "to")
    assert [one.addr_spec for one in found] == ["jo@example.com", "ops@example.com"]


class Page(HTMLParser):
    def __init__(self, html):
        super().__init__()
        self.tags, self.texts = [], []
        self.feed(html)

    def handle_starttag(self, tag, attrs):
        self.tags.append(tag)

    def handle_data(self, data):
        self.texts.append(data)


@pytest.mark.parametrize(
    "name",
    [
        "<img src=x onerror='a()'>&amp;",
        "a\r\nBcc: evil@example.com\r\n\r\n.\r\nQUIT",
        "=?utf-8?q?a=0D=0ABcc:_evil@example.com?=",
        "Größe-数据-🙂" * 20,
        "a\u2028b\u202ec\x1b[31m\x85",
    ],
)
def test_name_stays_text_in_headers_and_html(certificates, client, name):
    with MailServer(certificates) as server:
        for text in ("plain", name):
            section = Section(text, [text], [text], [[text]])
            client(server).send(Document(f"Copygate {text}", text, [section]), OPS)
        plain, mail = server.mails
    shown = printable(name)
    assert shown.isprintable()
    assert mail["Subject"] == f"Copygate {shown}"
    assert mail.keys() == plain.keys()
    assert body(mail) == body(plain).replace("plain", shown)
    page = Page(body(mail, "html"))
    assert page.tags == Page(body(plain, "html")).tags
    assert page.texts.count(shown) == 5


class Timer:
    """Runs the mailing against a cluster that has `faults`, or fails with `error`."""

    def __init__(self, server, smtp, folder):
        self.server, self.smtp, self.folder = server, smtp, folder
        self.now, self.faults, self.error, self.to = NOON, [], None, "ops@example.com"
        self.given_mds, self.cluster = "mds:6700", "uuid1"
        self.urls, self.dead = [], []

    def call(self, result):
        status = ClusterStatusResponse(failed_units=[result] if result.failure else [])
        self.dead = [Fault(one.key, one.what, one.hint) for one in failed_units.problems(status)]

    def gather(self, session):
        if self.error:
            raise self.error
        times = (self.now - timedelta(days=1), self.now)
        rest = (False, (), (), None, None, (), None, ())
        faults = self.faults + self.dead
        return DailyReport("c1", self.cluster, *times, "healthy", (), *rest), faults

    def run(self, minutes=1):
        """Returns the subjects, without the name of the cluster."""
        self.now += timedelta(minutes=minutes)
        recipients, at = parse_addresses(self.to, "to"), timedelta(hours=6)
        urls = parse_urls("\n".join(self.urls))
        mailing.mail_due(
            self, self.smtp, recipients, urls, state_dir=self.folder, daily_at=at, now=self.now
        )
        self.mails = self.server.take()
        return [mail["Subject"].removeprefix("Copygate c1: ") for mail in self.mails]


DAILY = "daily report: healthy now, no faults"
DISK = Fault("disk", "disk full", "free space", NOON, None, 60)
DISK_ENDED = replace(DISK, ended=NOON + timedelta(minutes=1))


@pytest.fixture
def timer(certificates, client, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))
    with MailServer(certificates) as server:
        made = Timer(server, client(server), tmp_path / "state")
        monkeypatch.setattr(mailing, "gather_settled", made.gather)
        made.faults = [replace(DISK_ENDED, key="from before the first run")]
        assert made.run() == [DAILY]
        yield made


def test_daily_report_is_sent_once_a_day_after_its_time(timer):
    assert timer.run(17 * 60 + 58) == []
    assert timer.run() == [DAILY]
    assert timer.run() == []
    assert timer.run(3 * 24 * 60) == [DAILY]


@pytest.mark.parametrize("began", [NOON, None], ids=["recorded", "seen by the client"])
def test_fault_is_mailed_when_it_begins_and_ends_but_not_when_reworded(timer, began):
    timer.faults = [replace(DISK, began=began)]
    assert timer.run() == ["FAULT: disk full"]
    assert "free space" in body(timer.mails[0])
    timer.faults = [replace(DISK, began=began, what="disk fuller")]
    assert timer.run() == []
    timer.faults = [replace(DISK_ENDED, what="disk fuller")] if began else []
    assert timer.run() == ["fault ended: disk fuller"]
    assert timer.run() == []


def test_fault_between_two_runs_is_mailed_each_time(timer):
    for occurrences in (1, 2):
        timer.faults = [replace(DISK_ENDED, occurrences=occurrences)]
        assert timer.run() == ["fault ended: disk full"]
        assert timer.run() == []


def test_flapping_fault_is_limited_and_delays_no_other_fault(timer):
    sent = []
    for minute in range(20):
        timer.faults = [replace(DISK_ENDED if minute % 2 else DISK, occurrences=minute // 2 + 1)]
        sent += timer.run()
    assert len(sent) == alerts.MAILS_MAX
    assert timer.run(45) == ["fault ended: disk full"]
    assert "10 occurrences" in body(timer.mails[0])
    timer.faults.append(replace(DISK, key="other", what="other"))
    assert timer.run(0) == ["FAULT: other"]


def test_last_mail_never_says_ended_while_a_fault_lasts(timer):
    last, count = {}, 0
    for minute in range(150):
        states = {"a": minute % 2, "b": minute // 7 % 2, "c": (minute + 1) % 2}
        timer.faults = [
            replace(DISK, key=k, what=f"<{k}>", began=None) for k in states if states[k]
        ]
        count += len(timer.run())
        for line in (
            line for mail in timer.mails for line in reversed(body(mail).splitlines()[2:])
        ):
            last |= {key: "ONGOING" in line for key in states if f"<{key}>" in line}
        assert all(last[key] for key in states if states[key]), minute
    assert count <= 3 * 3 * (alerts.MAILS_MAX + 1)


def test_other_cluster_ends_no_fault(timer):
    timer.faults = [DISK]
    timer.run()
    timer.faults, timer.cluster = [], "uuid2"
    [subject] = timer.run()
    assert subject.startswith("FAULT: another cluster")
    assert "disk" not in body(timer.mails[0])
    assert timer.run() == []


def test_corrected_address_gets_the_waiting_alerts(timer):
    timer.server.refused, timer.faults = {"ops@example.com"}, [DISK_ENDED]
    with pytest.raises(UnavailableError):
        timer.run()
    timer.to = "operators@example.com"
    assert timer.run() == ["fault ended: disk full", DAILY]


def test_test_mail_without_a_report_fails(timer):
    timer.error = AccessError("no role")
    with pytest.raises(AccessError):
        mailing.mail_test(timer, timer.smtp, [OPS])
    assert "UNKNOWN" in timer.server.take()[0]["Subject"]


def test_slow_acceptance_is_awaited(certificates, client, monkeypatch):
    class Slow(MailServer):
        async def handle_DATA(self, *arguments):  # noqa: N802
            await asyncio.sleep(0.3)
            return await super().handle_DATA(*arguments)

    def shorten_after_greeting(*arguments, connect=Smtp._connect):
        made = connect(*arguments)
        made.sock.settimeout(0.1)
        return made

    monkeypatch.setattr(Smtp, "_connect", shorten_after_greeting)
    with Slow(certificates, "none") as server:
        client(server, tls="none").send(HELLO, OPS)
        assert len(server.mails) == 1


def test_refused_mail_is_sent_later_and_only_to_its_recipient(timer):
    timer.to = "ann@example.com, ops@example.com"
    assert timer.run() == [DAILY]
    timer.server.refused = {"ann@example.com"}
    for timer.faults in ([DISK], [DISK_ENDED], []):
        with pytest.raises(UnavailableError, match="450"):
            timer.run()
    assert [mail["To"] for mail in timer.server.take()] == ["ops@example.com"] * 2
    timer.server.refused = set()
    assert timer.run() == ["fault ended: disk full"]
    assert timer.mails[0]["To"] == "ann@example.com"


def test_unknown_recipient_is_tried_again_after_a_pause(timer):
    timer.to, timer.server.refused = "ann@example.com, ops@example.com", {"ann@example.com"}
    timer.server.refusal, timer.faults = "550 5.1.1 No such user", [DISK]
    for _ in range(2):
        with pytest.raises(UnavailableError, match="550"):
            timer.run()
        timer.server.refused = set()
    assert [mail["To"] for mail in timer.server.take()] == ["ops@example.com"]
    assert DAILY in timer.run(30)


def test_refused_login_is_not_repeated_until_the_settings_change(timer, client):
    timer.to, timer.faults = "ann@example.com, ops@example.com", [DISK]
    timer.server.password, timer.smtp = "right", client(timer.server, password="wrong")
    for _ in range(3):
        with pytest.raises(AccessError, match="535"):
            timer.run()
    assert len(timer.server.logins) == 2  # one for each mechanism
    timer.smtp = client(timer.server, password="right")
    assert timer.run().count("FAULT: disk full") == 2


def test_password_that_is_not_ascii_works_without_the_mechanism_plain(certificates, client):
    with MailServer(certificates, password="sécret", lacks=["PLAIN"]) as server:
        with pytest.raises(AccessError, match="535"):
            client(server, password="sécret!").send(HELLO, OPS)
        client(server, password="sécret").send(HELLO, OPS)
        assert len(server.mails) == 1


@pytest.mark.parametrize("ca", ["good", None], ids=["named", "of the system"])
def test_authority_without_key_usage_is_trusted(certificates, client, monkeypatch, ca):
    monkeypatch.setenv("SSL_CERT_FILE", str(certificates / "good-ca.crt"))
    with MailServer(certificates) as server:
        client(server, ca).send(HELLO, OPS)
        assert len(server.mails) == 1


def test_silent_mds_is_mailed_and_ends_no_fault(timer):
    timer.faults = [DISK]
    timer.run()
    timer.error = UnavailableError("down")
    assert timer.run() == ["FAULT: no MDS answers: down"]
    assert timer.run() == []
    assert timer.run(24 * 60) == ["daily report: state UNKNOWN"]
    assert timer.run() == []
    timer.error = None
    assert timer.run() == ["fault ended: no MDS answers: down", DAILY]
    assert "24 h" in body(timer.mails[0])


def test_many_faults_make_one_mail_that_counts_all(timer):
    timer.faults = [replace(DISK, key=str(number)) for number in range(1000)]
    assert timer.run() == ["FAULT: disk full (and 999 more)"]
    assert "And 900 more" in body(timer.mails[0])
    assert timer.run() == []


def test_damaged_state_mails_the_lasting_faults_again(timer):
    timer.faults = [DISK]
    timer.run()
    (timer.folder / ledger.STATE_FILE).write_text('{"ops@example.com": [')
    assert timer.run() == ["FAULT: disk full", DAILY]


def test_nothing_is_sent_while_the_state_cannot_be_saved(timer, monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(ledger, "replace_file", full)
        with pytest.raises(OSError, match="space"):
            timer.run(24 * 60)
    assert timer.run() == [DAILY]


def test_url_gets_the_alerts_but_no_daily_report(timer):
    with Webhook() as hook:
        timer.urls, timer.faults = [hook.url], [DISK]
        assert timer.run(24 * 60) == ["FAULT: disk full", DAILY]
        [post] = hook.posts
        assert post["type"] == "failure"
        assert "disk full (began 2027-03-01 12:00 UTC, ended ONGOING" in post["message"]
        assert "Next: free space" in post["message"]
        timer.smtp, timer.faults = None, [DISK_ENDED]
        assert timer.run() == timer.run() == []
        assert hook.posts[-1]["type"] == "success"
        assert hook.take() == ["FAULT: disk full", "fault ended: disk full"]


def test_dead_url_is_reported_to_the_others_and_gets_its_alerts_later(timer):
    with Webhook() as dead, Webhook() as live:
        timer.urls, timer.faults, dead.status = [dead.url, live.url], [DISK], 404
        for _ in range(3):
            with pytest.raises(UnavailableError, match=r"URL 1 \(json\): the service answered 404"):
                timer.run()
        problem = "alerts cannot be sent by URL 1 (json)"
        assert live.take() == ["FAULT: disk full", f"FAULT: {problem}"]
        assert len(timer.server.take()) == 2
        dead.status = 200
        assert timer.run() + timer.run() == [f"fault ended: {problem}"]
        assert dead.take() == ["FAULT: disk full"]
    assert SECRET not in (timer.folder / ledger.STATE_FILE).read_text()


def test_url_that_apprise_refuses_stops_no_other_and_is_reported_until_it_is_removed(timer):
    timer.urls, timer.faults = [f"nosuch://{SECRET}"], [DISK]
    with pytest.raises(ConfigError, match=r"does not accept URL 1 \(nosuch\)") as error:
        timer.run()
    assert len(timer.server.take()) == len(timer.dead) == 1
    assert SECRET not in str(error.value)
    timer.urls = []
    timer.run()
    assert timer.dead == []


def test_hanging_service_delays_neither_this_alert_nor_the_next(timer, monkeypatch):
    monkeypatch.setattr(mailing, "ROUND_S", 0.05)
    with ThreadPoolExecutor() as pool, Webhook() as hanging, Webhook() as live:
        timer.urls, timer.faults = [hanging.url, live.url], [DISK]
        hanging.answers.clear()
        run = pool.submit(timer.run)
        assert wait_until(live.take) == ["FAULT: disk full"]
        timer.faults = [DISK, replace(DISK, key="other", what="other")]
        assert wait_until(live.take) == ["FAULT: other"]
        assert not hanging.posts
        hanging.answers.set()
        assert run.result() == ["FAULT: disk full", "FAULT: other"]
        timer.run()
        assert hanging.take() == ["FAULT: disk full", "FAULT: other"]


def test_service_needs_a_certificate_that_the_system_trusts(certificates, tmp_path, monkeypatch):
    def send(authority):
        monkeypatch.setattr(os, "environ", {"SSL_CERT_FILE": str(authority)})
        prepare_process()
        parse_urls(hook.url)[0].send(HELLO)

    with Webhook(tmp_path) as hook:
        with pytest.raises(UnavailableError):
            send(certificates / "other-ca.crt")
        send(tmp_path / "cert.pem")
        assert len(hook.posts) == 1


def test_name_is_no_link_in_teams(tmp_path, monkeypatch):
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", f"{tmp_path}/cert.pem")
    link = "[here](https://example.com)"
    with Webhook(tmp_path) as hook:
        [url] = parse_urls(f"workflows://{hook.address}/flow/signature")
        url.send(wording.alert("c1", [replace(DISK, what=link)], 0, repeats=False))
        [post] = hook.posts
    texts = [one["text"] for one in post["attachments"][0]["content"]["body"] if "text" in one]
    assert texts[0] == "Copygate c1: FAULT"
    assert texts[1].startswith(r"\[here\]\(")


@pytest.mark.parametrize(
    "text",
    [
        SECRET,
        f'"json://a/{SECRET}"',
        f"json://a/{SECRET} json://b",
        "".join(f"a://{i}\n" for i in range(9)),
    ],
)
def test_invalid_urls_are_refused_without_showing_them(text):
    with pytest.raises(ConfigError) as error:
        parse_urls(text)
    assert SECRET not in str(error.value)


def test_urls_are_read_without_comments_and_repetitions():
    found = parse_urls("# Teams\n\n json://a \njson://a\nntfy://b\n")
    assert [(one.name, one.url) for one in found] == [
        ("URL 1 (json)", "json://a"),
        ("URL 2 (ntfy)", "ntfy://b"),
    ]
