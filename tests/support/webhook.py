# SPDX-License-Identifier: BSD-3-Clause
"""A real HTTP server, which keeps the JSON that is posted to it."""

import json
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from support.waiting import LIMIT_S

SECRET = "s3cr3tpath"  # noqa: S105


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        hook = self.server
        post = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        hook.answers.wait(LIMIT_S)
        if hook.status == 200:
            hook.posts.append(post | {"sender": self.client_address[0]})
        self.send_response(hook.status)
        self.end_headers()

    def log_message(self, *_):
        pass


class Webhook(ThreadingHTTPServer):
    """With `folder`, it uses TLS, and writes its self-signed certificate `cert.pem` there."""

    def __init__(self, folder=None, host="127.0.0.1"):
        super().__init__((host, 0), _Handler)
        self.posts, self.status, self.answers = [], 200, threading.Event()
        self.answers.set()
        self.address = f"{host}:{self.server_port}"
        self.url = f"{'jsons' if folder else 'json'}://{self.address}/{SECRET}?rto={LIMIT_S}"
        if folder:
            cert, key = folder / "cert.pem", folder / "key.pem"
            options = f"-x509 -nodes -newkey ed25519 -subj /CN=h -addext subjectAltName=IP:{host}"
            command = ["openssl", "req", *options.split(), "-out", cert, "-keyout", key]
            subprocess.run(command, check=True, capture_output=True)
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(cert, key)
            self.socket = context.wrap_socket(self.socket, server_side=True)

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.answers.set()
        self.shutdown()
        self.server_close()

    def take(self):
        """The kind and first fault of each alert since the last call."""
        posts, self.posts = self.posts, []
        return [
            f"{post['title'].rpartition(': ')[2]}: {post['message'].partition(' (began')[0]}"
            for post in posts
        ]
