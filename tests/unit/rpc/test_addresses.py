# SPDX-License-Identifier: BSD-3-Clause
"""Host names and IPv6: parsing, binding, and the address that a chunkserver registers."""

import socket

import pytest

from gateway.chunkserver.addresses import choose
from gateway.errors import InvalidArgumentError
from gateway.rpc.endpoint import Endpoint, host_of, parse_endpoint, reached_at, written
from gateway.rpc.resolve import published
from gateway.rpc.service import Peer
from gateway.rpc.sockets import bind_tcp

NAMES = {"both.test": ["::1", "127.0.0.1"], "six.test": ["::1"], "far.test": ["192.0.2.77"]}


@pytest.fixture(autouse=True)
def _names(monkeypatch):
    """Only NAMES resolve, and no name server is asked."""
    real = socket.getaddrinfo

    def getaddrinfo(host, port, **options):
        hosts = NAMES.get(host, [host])
        return [e for ip in hosts for e in real(ip, port, **options, flags=socket.AI_NUMERICHOST)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.mark.parametrize(
    ("text", "canonical"),
    [
        ("[0:0:0:0:0:0:0:1]:1", "[::1]:1"),
        ("[FD00::A]:1", "[fd00::a]:1"),
        ("[::ffff:10.0.0.1]:1", "10.0.0.1:1"),
        ("0:1", "0.0.0.0:1"),
        ("[fe80::1%eth0]:1", "[fe80::1%eth0]:1"),
        ("node_1.example.:1", "node_1.example.:1"),
    ],
)
def test_address_has_one_spelling(text, canonical):
    assert str(parse_endpoint(text)) == canonical


@pytest.mark.parametrize(
    "host", ["a..b", "a b", "a/b", "x" * 64, "a." * 127 + "a", "[::g]", "[1::2::3]", "10.0.0.256"]
)
def test_malformed_host_is_refused(host):
    with pytest.raises(InvalidArgumentError, match="--mds is not a valid address"):
        parse_endpoint(f"{host}:1", "--mds")


def test_ipv6_addresses_are_written_in_brackets():
    assert written("::1", 5) == str(Peer("::1", 5)) == "[::1]:5"
    assert host_of("[::1]:5") == "::1"
    assert reached_at("[::]:9", "[fd00::1]:5") == "[fd00::1]:9"


@pytest.mark.parametrize("host", ["both.test", "::"])
def test_both_families_are_served_on_one_port(host):
    bound = bind_tcp(Endpoint(host, 0))
    try:
        for sock in bound:
            sock.listen()
        for ip in ("127.0.0.1", "::1"):
            with socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET) as client:
                assert client.connect_ex((ip, bound[0].getsockname()[1])) == 0
    finally:
        for sock in bound:
            sock.close()


@pytest.mark.parametrize(
    ("listen", "advertise", "chosen"),
    [
        ("both.test:1", None, ("127.0.0.1:1", None)),
        ("unix:/a,six.test:1", None, ("unix:/a,[::1]:1", None)),
        ("0.0.0.0:1", "both.test:1", ("0.0.0.0:1", "127.0.0.1:1")),
        ("[::1]:1", "both.test:1", ("[::1]:1", "[::1]:1")),
        ("[::]:1", "127.0.0.1:1", ("[::]:1", "127.0.0.1:1")),
        ("0.0.0.0:1", "far.test:1", ("0.0.0.0:1", "192.0.2.77:1")),
        ("127.0.0.1:1", "127.0.0.2:2", ("127.0.0.1:1", "127.0.0.2:2")),
    ],
)
def test_chunkserver_registers_an_ip_address(listen, advertise, chosen):
    assert choose(listen, advertise, "") == chosen


@pytest.mark.parametrize(
    ("listen", "advertise", "message"),
    [
        ("0.0.0.0:1", None, "advertise the real address"),
        ("[::]:1", None, "advertise the real address"),
        ("0.0.0.0:1", "0.0.0.0:1", "cannot reach --advertise"),
        ("0.0.0.0:1", "six.test:1", "does not listen on --advertise"),
        ("0.0.0.0:1", "gone.test:1", "cannot resolve the host name of --advertise"),
        ("gone.test:1", None, "cannot resolve the host name of --listen"),
    ],
)
def test_chunkserver_refuses_an_address_that_clients_cannot_use(listen, advertise, message):
    with pytest.raises(InvalidArgumentError, match=message):
        choose(listen, advertise, "")


def test_published_address_is_resolved_and_no_wildcard():
    assert published(Endpoint("six.test", 0), "--listen") == Endpoint("::1", 0)
    with pytest.raises(InvalidArgumentError, match="cannot connect"):
        published(Endpoint("::", 0), "--listen")
