# SPDX-License-Identifier: BSD-3-Clause
"""The controller renews the identity in its Secret, through a stand-in for the API server."""

import base64
import http.server
import json
import ssl
import threading

from support.csi import session_of
from support.secured import SecuredStack
from support.tools import run

from gateway.base import loop
from gateway.csi import secret
from gateway.security.identity import Identity
from gateway.volumes import namespace


def test_renewed_identity_is_stored_in_the_secret_and_both_work(tmp_path):
    account, key, requests = tmp_path, tmp_path / "key.pem", []
    run(
        *("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=api"),
        *("-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", account / "ca.crt"),
    )
    (account / "namespace").write_text("storage")
    (account / "token").write_text("abc\n")

    class Api(http.server.BaseHTTPRequestHandler):
        def do_PATCH(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            requests.append((self.path, self.headers["Authorization"], body))
            self.send_response(200)
            self.end_headers()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(account / "ca.crt", key)
    with (
        http.server.HTTPServer(("127.0.0.1", 0), Api) as api,
        SecuredStack(tmp_path / "s") as stack,
    ):
        api.socket = context.wrap_socket(api.socket, server_side=True)
        threading.Thread(target=api.handle_request, daemon=True).start()
        identity = Identity(stack.user("kubernetes", write=["kubernetes"]))
        before = identity.pem_file.read_bytes()
        target = secret.Secret("identity", f"127.0.0.1:{api.server_port}", account)
        loop.wait(secret.renew(identity, stack.session.grpc_address, target))

        [(path, authorization, body)] = requests
        assert (path, authorization) == (
            "/api/v1/namespaces/storage/secrets/identity",
            "Bearer abc",
        )
        after = base64.b64decode(body["data"]["identity.pem"])
        assert identity.pem_file.read_bytes() == before != after
        for pem in (before, after):
            identity.pem_file.write_bytes(pem)
            with session_of(stack, identity.directory) as session:
                assert namespace.find(session, "kubernetes/absent") is None
