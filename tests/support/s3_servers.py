# SPDX-License-Identifier: BSD-3-Clause
"""The servers behind the proxy of `s3_faults`: one in memory, and SeaweedFS."""

import hashlib
import html
import http.client
import json
import os
import re
import threading
import time
from dataclasses import dataclass, field
from email.utils import formatdate
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

from support.process import Daemon, free_port
from support.tools import which

BUCKET = "files"
KEYS = [f"key{number}" for number in range(100)]
SECRET = "secret-of-the-tests"  # noqa: S105
_PAGE = 1000


@dataclass
class Request:
    method: str
    target: str
    headers: dict[str, str] = field(default_factory=dict)
    """The names are in lower case."""
    body: bytes = b""

    @property
    def bucket(self) -> str:
        return urlsplit(self.target).path.split("/")[1]

    @property
    def name(self) -> str:
        """The object's key, or "" in a request to the bucket."""
        return unquote(urlsplit(self.target).path)[1:].partition("/")[2]

    @property
    def kind(self) -> str:
        """PUT, GET, HEAD, LIST or DELETE, which includes bulk deletion."""
        if self.method == "POST":
            return "DELETE"
        return "LIST" if self.method == "GET" and not self.name else self.method

    @property
    def names(self) -> list[str]:
        """The objects that it concerns."""
        if self.method != "POST":
            return [self.name]
        return [html.unescape(one) for one in re.findall("<Key>(.*?)</Key>", self.body.decode())]


@dataclass
class Reply:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)


def error(status: int, code: str) -> Reply:
    """Without a code, the reply is that of a load balancer and not XML."""
    text = f"<Error><Code>{code}</Code><Message>Refused by the test.</Message></Error>"
    return Reply(status, text.encode() if code else b"<html><body>No backend</body></html>")


class Memory:
    """The requests of S3 that Copygate sends. Every bucket exists. Signatures are not checked."""

    def __init__(self) -> None:
        self._buckets: dict[str, dict[str, tuple[bytes, str, float]]] = {}
        self._lock = threading.Lock()

    def __call__(self, request: Request) -> Reply:
        with self._lock:
            objects = self._buckets.setdefault(request.bucket, {})
            serve = {"PUT": self._put, "LIST": self._list, "DELETE": self._delete}
            return serve.get(request.kind, self._get)(objects, request)

    def _put(self, objects, request: Request) -> Reply:
        old, expected = objects.get(request.name), request.headers.get("if-match")
        if expected and not old:
            return error(404, "NoSuchKey")
        if old and ("if-none-match" in request.headers or expected not in (None, old[1])):
            return error(412, "PreconditionFailed")
        tag = f'"{hashlib.md5(request.body, usedforsecurity=False).hexdigest()}"'
        objects[request.name] = request.body, tag, time.time()
        return Reply(200, headers={"etag": tag})

    def _get(self, objects, request: Request) -> Reply:
        if request.name not in objects:
            return error(404, "NoSuchKey")
        data, tag, written = objects[request.name]
        if request.headers.get("if-match", tag) != tag:
            return error(412, "PreconditionFailed")
        headers = {"etag": tag, "last-modified": formatdate(written, usegmt=True)}
        span = re.fullmatch(r"bytes=(\d*)-(\d*)", request.headers.get("range", ""))
        if not span:
            return Reply(200, data, headers)
        start = int(span[1]) if span[1] else max(0, len(data) - int(span[2]))
        end = min(int(span[2]) + 1, len(data)) if span[1] and span[2] else len(data)
        if start >= end:
            return error(416, "InvalidRange")
        headers["content-range"] = f"bytes {start}-{end - 1}/{len(data)}"
        return Reply(206, data[start:end], headers)

    def _list(self, objects, request: Request) -> Reply:
        query = dict(parse_qsl(urlsplit(request.target).query))
        prefix, delimiter = query.get("prefix", ""), query.get("delimiter")
        after = query.get("continuation-token") or query.get("start-after", "")
        rows = {}
        for name, (data, tag, written) in objects.items():
            if not name.startswith(prefix):
                continue
            if delimiter and delimiter in name[len(prefix) :]:
                folder = name[: name.index(delimiter, len(prefix)) + 1]
                rows[folder] = _xml("CommonPrefixes", Prefix=folder)
            else:
                when = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(written))
                rows[name] = _xml("Contents", Key=name, Size=len(data), ETag=tag, LastModified=when)
        names = sorted(name for name in rows if name > after)
        page = names[: int(query.get("max-keys", _PAGE))]
        text = "".join(rows[name] for name in page)
        if len(page) < len(names):
            text += f"<NextContinuationToken>{html.escape(page[-1])}</NextContinuationToken>"
        return Reply(200, f"<ListBucketResult>{text}</ListBucketResult>".encode())

    def _delete(self, objects, request: Request) -> Reply:
        for name in request.names:
            objects.pop(name, None)
        if request.method == "DELETE":
            return Reply(204)
        text = "".join(_xml("Deleted", Key=name) for name in request.names)
        return Reply(200, f"<DeleteResult>{text}</DeleteResult>".encode())

    def close(self) -> None:
        self._buckets.clear()


def _xml(tag: str, **fields: object) -> str:
    inner = "".join(f"<{key}>{html.escape(str(value))}</{key}>" for key, value in fields.items())
    return f"<{tag}>{inner}</{tag}>"


def weed() -> str | None:
    """SeaweedFS's program, from the variable WEED or from PATH."""
    return os.environ.get("WEED") or which("weed")


class SeaweedFS:
    """A real server on loopback. It checks signatures, and also serves unsigned requests."""

    def __init__(self, program: str, folder: Path) -> None:
        folder.mkdir(parents=True)
        actions = ["Admin", "Read", "Write", "List"]
        keys = [{"accessKey": key, "secretKey": SECRET} for key in KEYS]
        users = [{"name": "tests", "credentials": keys}, {"name": "anonymous"}]
        config = folder / "s3.json"
        config.write_text(json.dumps({"identities": [one | {"actions": actions} for one in users]}))
        self._ports = {
            f"{part}.port{protocol}": free_port()
            for part in ("master", "volume", "filer", "s3")
            for protocol in ("", ".grpc")
        }
        argv = [program, "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
        argv += ["-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=100"]
        argv += ["-s3", f"-s3.config={config}", "-s3.ip.bind=127.0.0.1", "-s3.port.iceberg=0"]
        argv += [f"-{option}={port}" for option, port in self._ports.items()]
        environment = {"HOME": str(folder), "PATH": os.environ["PATH"]}
        self.daemon = Daemon("SeaweedFS", argv, folder / "log", self._is_ready, environment)
        self.daemon.start()

    def _is_ready(self) -> bool:
        time.sleep(0.2)
        self(Request("PUT", f"/{BUCKET}"))
        probe = f"/{BUCKET}/probe"
        return (
            self(Request("PUT", probe, body=b"x" * 4096)).status == 200
            and self(Request("DELETE", probe)).status == 204
        )

    def __call__(self, request: Request) -> Reply:
        link = http.client.HTTPConnection("127.0.0.1", self._ports["s3.port"])
        try:
            link.request(request.method, request.target, request.body or None, request.headers)
            got = link.getresponse()
            kept = ("etag", "last-modified", "content-range", "content-length", "content-type")
            headers = {key.lower(): value for key, value in got.getheaders() if key.lower() in kept}
            return Reply(got.status, got.read(), headers)
        except OSError, http.client.HTTPException:
            return error(502, "")
        finally:
            link.close()

    def close(self) -> None:
        self.daemon.kill()
        for port in self._ports.values():  # it has no option for the place of all its sockets
            for socket in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                socket.unlink()
