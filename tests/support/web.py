# SPDX-License-Identifier: BSD-3-Clause
"""`copygate web` for a stack, and HTTP clients that use it."""

import requests

from gateway.api.logins import Logins
from gateway.base.session import Session
from support.process import Daemon, free_port, says
from support.tools import COPYGATE
from support.waiting import LIMIT_S


class Http(requests.Session):
    """Call it with "METHOD /path" below /api/v1, the expected status and the body's keys."""

    def __init__(self, url, token=None):
        super().__init__()
        self.url, self.trust_env = url, False
        self.headers["Connection"] = "close"  # the server may just be closing an idle one
        if token:
            self.headers["Authorization"] = f"Bearer {token}"

    def request(self, method, url, **options):
        return super().request(method, self.url + url, timeout=LIMIT_S, **options)

    def __call__(self, request, status=200, **body):
        method, path = request.split()
        response = self.request(method, f"/api/v1{path}", json=body or None)
        assert response.status_code == status, response.text
        return response.json()

    def log_in(self, link):
        return self.post("/login", json={"link": link})


class Web:
    def __init__(self, stack, *options, identity=None, config="/dev/null", port=None):
        self.stack, self.port = stack, port or free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.grpc = ",".join(f"127.0.0.1:{port}" for port in stack.grpc_ports)
        self.log = stack.folder / f"web-{self.port}.log"
        argv = [COPYGATE, "--config", config, "--mds", stack.mds_address, "--mds-grpc", self.grpc]
        argv += ["web", "--listen", f"127.0.0.1:{self.port}", "--log-level", "debug", *options]
        argv += ["--identity", identity] if identity else []
        self.daemon = Daemon(
            "web", [*map(str, argv)], self.log, lambda: says(self.log, "serving the"), env=stack.env
        )

    def __enter__(self):
        self.daemon.start()
        return self

    def __exit__(self, *_):
        assert not self.daemon.running or self.daemon.stop() == 0
        log = self.log.read_text()
        assert "Traceback" not in log, log[-5000:]
        assert "cgw_" not in log

    def session(self, identity=None, **options):
        identity = identity or getattr(self.stack, "admin", "none")
        return Session(self.stack.mds_address, self.grpc, identity=str(identity), **options)

    def login(self, kind, identity=None, expires_s=3600, **options):
        with self.session(identity, **options) as session:
            return Logins(session).create(kind, expires_s)

    def link(self, identity=None):
        return self.login("link", identity).link(self.url)

    def api(self, identity=None, **options):
        return Http(self.url, self.login("token", identity, **options).secret)
