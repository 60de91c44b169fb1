# SPDX-License-Identifier: BSD-3-Clause
"""An S3 endpoint on loopback that misbehaves on request. It runs in threads of the test."""

import contextlib
import html
import re
import socket
import socketserver
import struct
import threading
import zlib
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import quote, urlencode

from support.process import free_port
from support.s3_servers import BUCKET, KEYS, SECRET, Memory, Reply, Request, SeaweedFS, error, weed

_CODES = {
    301: "PermanentRedirect",
    307: "TemporaryRedirect",
    400: "RequestTimeout RequestTimeoutException IncompleteBody BadDigest InvalidDigest "
    "XAmzContentSHA256Mismatch ConnectionClosedByRequester ExpiredToken InvalidToken "
    "TokenRefreshRequired RequestExpired AuthorizationHeaderMalformed InvalidRequest "
    "InvalidArgument MalformedXML KMS.DisabledException KMS.ThrottlingException Throttling "
    "ThrottlingException RequestThrottled PriorRequestNotComplete",
    403: "AccessDenied AccountProblem AllAccessDisabled InvalidAccessKeyId InvalidObjectState "
    "InvalidPayer InvalidSecurity NotSignedUp RequestTimeTooSkewed SignatureDoesNotMatch",
    404: "NoSuchBucket",
    405: "MethodNotAllowed",
    409: "OperationAborted ConditionalRequestConflict InvalidBucketState",
    411: "MissingContentLength",
    429: "TooManyRequestsException",
    500: "InternalError",
    503: "ServiceUnavailable SlowDown RequestLimitExceeded",
    509: "BandwidthLimitExceeded",
}
ERRORS = {code: status for status, codes in _CODES.items() for code in codes.split()}
"""The errors of S3 that say nothing about the object, and those that Amazon's SDKs retry."""
ERRORS |= {str(status): status for status in (408, 429, 500, 502, 503, 504)}
"""A load balancer sends no code."""
FULL = {"QuotaExceeded": 403, "XMinioStorageFull": 507, "EntityTooLarge": 400}
"""How Ceph, MinIO and Swift report that they are full."""
_OTHERS = {"NoSuchKey": 404, "PreconditionFailed": 412, "NotImplemented": 501}
ACTIONS = ("error", "reset", "delay", "land_late", "truncate", "corrupt")


@dataclass
class Rule:
    """See `S3.inject`."""

    action: str
    on: str
    name: str
    times: int | None
    after: bool
    code: str
    seconds: float | None
    hits: int = 0

    def __post_init__(self) -> None:
        assert self.action in ACTIONS
        self._removed = threading.Event()

    def remove(self) -> None:
        """Ends the rule, and releases the requests that it holds."""
        self._removed.set()

    def wait(self) -> None:
        self._removed.wait(self.seconds)

    @property
    def is_active(self) -> bool:
        return not self._removed.is_set() and self.hits != self.times

    @property
    def holds_request(self) -> bool:
        return self.action == "land_late" or (self.action == "delay" and not self.after)

    def matches(self, request: Request) -> bool:
        return bool(re.fullmatch(self.on, request.kind)) and any(
            re.search(self.name, name) for name in request.names
        )


class S3:
    """A context manager. With `real`, the objects are in SeaweedFS and not in memory."""

    def __init__(self, folder: Path, *, real: bool = False) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.capacity: int | None = None
        """In bytes. A write beyond it fails with `full_code`."""
        self.full_code = "QuotaExceeded"
        self.conditional = "honored"
        """What happens to a write's conditions: "honored", "ignored" or "refused" (501)."""
        self.archived: set[str] = set()
        """These objects are listed, but cannot be read until they are written again."""
        self.keys = {KEYS[0]}
        """The access keys that are valid."""
        self.requests: Counter[str] = Counter()
        """By `Request.kind`, including those that failed."""
        self.denied = 0
        """Requests without a valid key."""
        self.downloaded = self.uploaded = 0
        """Bytes of objects."""
        self.overwritten: list[str] = []
        """The objects that were replaced with other content."""
        self.late: dict[str, int] = {}
        """The size of each object whose write was held up, and so may follow its deletion."""
        self.log: list[str] = []
        """A line for each request."""
        self._known: dict[str, tuple[int, int]] = {}  # the size and checksum of each object
        self._rules: list[Rule] = []
        self._lock, self._changing = threading.Lock(), threading.Lock()
        self._connections: set[socket.socket] = set()
        self._listener: _Listener | None = None
        self._port, self._key = free_port(), 0
        self._credentials = folder / "credentials"
        self._write_key()
        self.endpoint = f"http://127.0.0.1:{self._port}"
        self.environment = {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_REGION": "us-east-1",
            "AWS_SHARED_CREDENTIALS_FILE": str(self._credentials),
            "AWS_CONFIG_FILE": str(folder / "no-config"),
            "AWS_EC2_METADATA_DISABLED": "true",
            # Empty, so that a developer's own settings do not take precedence.
            **dict.fromkeys(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE"), ""),
            "AWS_ENDPOINT_URL_S3": self.endpoint,
        }
        self._server = SeaweedFS(weed(), folder / "seaweedfs") if real else Memory()

    def __enter__(self) -> S3:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self.clear()
        self._server.close()

    def start(self) -> None:
        """Ends an outage."""
        if self._listener is None:
            self._listener = _Listener(("127.0.0.1", self._port), _Connection)
            self._listener.s3 = self
            threading.Thread(target=self._listener.serve_forever, args=(0.1,), daemon=True).start()

    def stop(self) -> None:
        """Begins an outage: connections are closed, and new ones are refused."""
        if self._listener is not None:
            self._listener.shutdown()
            self._listener.server_close()
            self._listener = None
        for connection in list(self._connections):
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def inject(
        self,
        action: str,
        *,
        on: str = ".*",
        name: str = "",
        times: int | None = 1,
        after: bool = False,
        code: str = "InternalError",
        seconds: float | None = None,
    ) -> Rule:
        """Applies `action` to the next `times` requests (None: all) whose kind matches `on` and
        whose object's name contains the pattern `name`.

        error      replies with `code`
        reset      resets the connection
        delay      waits for `seconds`, or until the rule is removed
        land_late  resets the connection, waits in the same way, and then executes the request
        truncate   sends half of the reply's body
        corrupt    inverts a byte in the reply's body

        The first three happen before the request takes effect, or with `after` afterwards.
        """
        rule = Rule(action, on, name, times, after, code, seconds)
        with self._lock:
            self._rules.append(rule)
        return rule

    def clear(self) -> None:
        """Removes all rules."""
        with self._lock:
            while self._rules:
                self._rules.pop().remove()

    def revoke_keys(self) -> None:
        """Every request is denied until `issue_key`."""
        self.keys = set()

    def issue_key(self) -> None:
        """Makes a new key valid, and puts it into the credentials file of `environment`."""
        self._key = (self._key + 1) % len(KEYS)
        self.keys = self.keys | {KEYS[self._key]}
        self._write_key()

    def _write_key(self) -> None:
        draft = self._credentials.with_suffix(".new")
        key = KEYS[self._key]
        draft.write_text(f"[default]\naws_access_key_id={key}\naws_secret_access_key={SECRET}\n")
        draft.replace(self._credentials)

    def url(self, prefix: str = "data") -> str:
        return f"s3://{BUCKET}/{prefix}"

    @property
    def stored(self) -> int:
        """The bytes in all objects."""
        return sum(size for size, _ in list(self._known.values()))

    def objects(self, prefix: str = "") -> dict[str, int]:
        """The size of each object. This and the next three bypass the rules and the counters."""
        found, query = {}, {"list-type": "2", "prefix": prefix}
        while True:
            reply = self._server(Request("GET", f"/{BUCKET}?{urlencode(query)}"))
            assert reply.status == 200, reply
            text = reply.body.decode()
            for name, size in re.findall(r"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", text):
                found[html.unescape(name)] = int(size)
            if not (more := re.search("<NextContinuationToken>([^<]+)<", text)):
                return found
            query["continuation-token"] = html.unescape(more[1])

    def get(self, name: str) -> bytes:
        return self._directly("GET", name).body

    def put(self, name: str, data: bytes) -> None:
        self._directly("PUT", name, data)
        self._known[f"{BUCKET}/{name}"] = len(data), zlib.crc32(data)

    def delete(self, name: str) -> None:
        self._directly("DELETE", name)
        self._known.pop(f"{BUCKET}/{name}", None)

    def _directly(self, method: str, name: str, body: bytes = b"") -> Reply:
        reply = self._server(Request(method, f"/{BUCKET}/{quote(name)}", body=body))
        assert reply.status < 300, reply
        return reply

    def _admit(self, request: Request) -> list[Rule]:
        """Counts the request, and returns its delays and at most one other rule."""
        with self._lock:
            self.requests[request.kind] += 1
            self.uploaded += len(request.body) * (request.kind == "PUT")
            rules = [rule for rule in self._rules if rule.is_active and rule.matches(request)]
            delays = [rule for rule in rules if rule.action == "delay"]
            rules = delays + [rule for rule in rules if rule.action != "delay"][:1]
            for rule in rules:
                rule.hits += 1
                if request.kind == "PUT" and rule.holds_request:
                    self.late[request.name] = len(request.body)
        return rules

    def _authenticate(self, request: Request) -> Reply | None:
        key = re.search(r"Credential=(\w+)", request.headers.get("authorization", ""))
        if key and key[1] in self.keys:
            return None
        self.denied += 1
        return error(403, "InvalidAccessKeyId")

    def _execute(self, request: Request) -> Reply:
        if request.kind == "GET" and request.name in self.archived:
            return error(403, "InvalidObjectState")
        if request.kind not in ("PUT", "DELETE"):
            return self._server(request)
        with self._changing:
            if request.kind == "PUT":
                return self._write(request)
            reply = self._server(request)
            for name in request.names if reply.status < 300 else ():
                self._known.pop(f"{request.bucket}/{name}", None)
            return reply

    def _write(self, request: Request) -> Reply:
        if self.conditional != "honored" and {"if-none-match", "if-match"} & set(request.headers):
            if self.conditional == "refused":
                return error(501, "NotImplemented")
            request = replace(request, headers={})  # the signature covers the condition
        if self.capacity is not None and self.stored + len(request.body) > self.capacity:
            return error(FULL[self.full_code], self.full_code)
        reply = self._server(request)
        if reply.status < 300:
            path = f"{request.bucket}/{request.name}"
            content = len(request.body), zlib.crc32(request.body)
            if self._known.get(path, content) != content:
                self.overwritten.append(request.name)
            self._known[path] = content
            self.archived.discard(request.name)
        return reply


class _Listener(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    block_on_close = False
    request_queue_size = 256
    s3: S3


class _Connection(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self._s3: S3 = self.server.s3
        self._s3._connections.add(self.connection)
        try:
            with contextlib.suppress(OSError):
                while (request := self._receive()) and self._serve(request):
                    pass
        finally:
            self._s3._connections.discard(self.connection)

    def _receive(self) -> Request | None:
        words, headers = self.rfile.readline().decode().split(), {}
        while line := self.rfile.readline().decode().strip():
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        length = int(headers.get("content-length") or 0)
        body = self.rfile.read(length)
        is_whole = len(words) == 3 and len(body) == length and self._s3._listener is self.server
        return Request(words[0], words[1], headers, body) if is_whole else None

    def _serve(self, request: Request) -> bool:
        """Returns whether the connection stays open."""
        s3, action, after, reply = self._s3, "", False, None
        rules = s3._admit(request)
        if rules and rules[-1].action != "delay":
            action, after = rules[-1].action, rules[-1].after
        denial = s3._authenticate(request)
        if action == "land_late":
            self._reset()
        for rule in rules:
            if rule.holds_request:
                rule.wait()
        if after or action not in ("error", "reset"):
            reply = denial or s3._execute(request)
        faults = [f"{r.code if r.action == 'error' else r.action}{'*' * r.after}" for r in rules]
        status = str(reply.status) if reply else "-"
        s3.log.append(" ".join([request.kind, *request.names, status, *faults]))
        for rule in rules:
            if rule.action == "delay" and rule.after:
                rule.wait()
        if action == "error":
            code = rules[-1].code
            reply = error((ERRORS | FULL | _OTHERS)[code], "" if code.isdigit() else code)
        if action not in ("reset", "land_late"):
            self._send(request, reply, action)
        if action in ("reset", "truncate"):
            self._reset()
        return action not in ("reset", "land_late", "truncate")

    def _send(self, request: Request, reply: Reply, action: str) -> None:
        headers = {"content-length": len(reply.body)} | reply.headers
        lines = [f"HTTP/1.1 {reply.status} -", *(f"{k}: {v}" for k, v in headers.items()), "", ""]
        head, body = "\r\n".join(lines).encode(), b"" if request.method == "HEAD" else reply.body
        middle = len(body) // 2
        if action == "truncate":
            head, body = (head, body[:middle]) if body else (head[: len(head) // 2], b"")
        if action == "corrupt" and body:
            body = body[:middle] + bytes([body[middle] ^ 0xFF]) + body[middle + 1 :]
        if request.kind == "GET" and reply.status < 300:
            with self._s3._lock:
                self._s3.downloaded += len(body)
        self.wfile.write(head + body)

    def _reset(self) -> None:
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.rfile.close()
        self.connection.close()
