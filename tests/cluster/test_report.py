# SPDX-License-Identifier: BSD-3-Clause
"""`copygate report` with real servers and a real SMTP server."""

import copygate
import pytest
from support.etcd import Etcd, make_certificates
from support.mail import MailServer, body
from support.secured import SecuredStack
from support.smart import FAILING, FAILING_SERIAL, report_disks
from support.waiting import wait_until
from support.webhook import SECRET, Webhook

from gateway.report.gather import daily_report

PASSWORD = "secret"  # noqa: S105


def test_fault_is_mailed_once_across_a_failover(tmp_path, stack_factory, request):
    etcd = Etcd(tmp_path).start()
    request.addfinalizer(etcd.stop)
    stack = stack_factory(etcd=etcd.endpoints)
    make_certificates(tmp_path)
    (tmp_path / "password").write_text(f"{PASSWORD}\n")

    def mail(*options, **kwargs):
        config = tmp_path / "copygate.toml"
        config.write_text(
            f'[report]\nto = ["ops@example.com"]\nfrom = "cg@example.com"\n'
            f'smtp = "{server.address}"\nsmtp_ca = "{tmp_path}/good-ca.crt"\nsmtp_user = "ann"\n'
            f'smtp_password_file = "{tmp_path}/password"\nstate_dir = "{tmp_path}/state"\n'
        )
        stack.copygate("--config", config, "report", "mail", *options, **kwargs)
        return [one for one in server.take() if options or "daily" not in one["Subject"]]

    def silent():
        return [f for f in daily_report(session).faults if f.key == "silent 1" and f.began]

    with MailServer(tmp_path, password=PASSWORD) as server, stack.new_session() as session:
        [test] = mail("--test")
        assert "Test:" in test["Subject"]
        assert "no record of" in test["Subject"]
        stack.chunkserver.kill()
        [before] = wait_until(silent)
        server.refused = {"ops@example.com"}
        assert mail(status=8) == []
        server.refused = set()
        [alert] = mail()
        assert "chunkserver 1" in body(alert)

        leader = stack.leading_metadata_server(etcd)
        leader.kill()
        wait_until(lambda: stack.leading_metadata_server(etcd) is not leader, "a failover")
        [after] = silent()
        assert (after.began, after.ended) == (before.began, None)
        [alert] = mail()
        assert "the metadata server at" in body(alert)
        assert "chunkserver 1" not in body(alert)

        leader.start()
        stack.chunkserver.start()
        wait_until(lambda: daily_report(session).state == "healthy")
        [alert] = mail()
        assert "fault ended" in alert["Subject"]
        assert "chunkserver 1" in body(alert)
        report = stack.copygate_json("report")
        assert report["gaps"][-1]["began"] >= before.began.isoformat()
        assert "chunkserver 1" in stack.copygate("report", "--html").stdout

        stack.env |= {"SERVICE_RESULT": "exit-code", "EXIT_STATUS": "2"}
        stack.copygate("report", "unit-result", "copygate-backup")
        [alert] = mail()
        assert "FAULT: the last run of copygate-backup" in alert["Subject"]
        assert "exit-code 2" in stack.copygate("status").stdout
        stack.env["SERVICE_RESULT"] = "success"
        stack.copygate("report", "unit-result", "copygate-backup")
        [alert] = mail()
        assert "fault ended" in alert["Subject"]

        report_disks(stack, FAILING)
        [alert] = mail()
        assert FAILING_SERIAL in body(alert)

        for one in stack.metadata_servers:
            one.kill()
        [alert] = mail()
        assert "no MDS answers" in alert["Subject"]
        assert report["name"] in alert["Subject"]
    stack.stop(clean=False)


def test_monitor_reads_the_report_and_sends_alerts_and_a_client_cannot(tmp_path):
    def report(identity):
        grpc = f"127.0.0.1:{stack.grpc_port}"
        with copygate.connect(stack.mds_address, mds_grpc=grpc, identity=identity) as connection:
            return connection.report()

    with SecuredStack(tmp_path) as stack:
        watcher = stack.user("watcher", ["monitor"])
        found = report(watcher)
        assert found.ended < found.certificates.first_expires < found.certificates.authority_expires
        with pytest.raises(copygate.AccessError):
            report(stack.user("other", read=["b"]))
        _send_to_a_url_that_fails(stack, watcher, tmp_path)


def _send_to_a_url_that_fails(stack, identity, folder):
    def send(*options, **kwargs):
        arguments = ("--alert-url-file", folder / "urls", "--state-dir", folder / "state", *options)
        command = ("--identity", identity, "--log-level", "debug", "report", "mail", *arguments)
        done = stack.copygate(*command, **kwargs)
        assert SECRET not in done.stdout + done.stderr

    with Webhook() as hook:
        (folder / "urls").write_text(f"{hook.url}\r\n", encoding="utf-16")
        send("--test")
        assert hook.posts.pop()["message"].startswith("Test: Copygate ")
        report_disks(stack, FAILING)
        hook.status = 503
        send(status=8)
        assert "alerts cannot be sent by URL 1 (json)" in stack.copygate("status").stdout
        hook.status = 200
        send()
        assert FAILING_SERIAL in hook.posts.pop()["message"]
        assert "alerts cannot" not in stack.copygate("status").stdout
