# SPDX-License-Identifier: BSD-3-Clause
"""A small client of the Kubernetes API. Polling with kubectl would take too much processor time."""

import contextlib
import http.client
import json
import ssl

from support.kubernetes import API_SERVER
from support.waiting import LIMIT_S

PODS = "/api/v1/namespaces/default/pods"
DRIVER_PODS = "/api/v1/namespaces/copygate/pods"
CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"
VOLUMES = "/api/v1/persistentvolumes"
NODES = "/api/v1/nodes"
EVENTS = "/api/v1/events"
STATEFUL_SETS = "/apis/apps/v1/namespaces/default/statefulsets"
CLASSES = "/apis/storage.k8s.io/v1/storageclasses"
ATTACHMENTS = "/apis/storage.k8s.io/v1/volumeattachments"
CSI_NODES = "/apis/storage.k8s.io/v1/csinodes"
SNAPSHOTS = "/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots"


class ApiError(AssertionError):
    pass


class Api:
    """`inside` calls a function in the cluster's network namespace."""

    def __init__(self, folder, inside=lambda function: function()):
        self._trust = ssl.create_default_context(cafile=folder / "api.crt")
        self._token = (folder / "tokens.csv").read_text().partition(",")[0]
        self._inside = inside

    def request(self, method, path, body=None):
        """Returns the reply's text, or None if a GET finds nothing."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        connection = http.client.HTTPSConnection(API_SERVER, context=self._trust, timeout=LIMIT_S)
        with contextlib.closing(connection):
            self._inside(connection.connect)
            connection.request(method, path, body and json.dumps(body), headers)
            reply = connection.getresponse()
            text = reply.read().decode(errors="replace")
        if (method, reply.status) == ("GET", 404):
            return None
        if reply.status >= 300:
            raise ApiError(f"{method} {path}: {text}")
        return text

    def get(self, collection, name):
        return json.loads(self.request("GET", f"{collection}/{name}") or "null")

    def list(self, collection):
        return json.loads(self.request("GET", collection))["items"]

    def create(self, collection, name, metadata=None, **fields):
        self.request("POST", collection, {"metadata": {"name": name, **(metadata or {})}, **fields})

    def patch(self, collection, name, **fields):
        self.request(
            "PATCH", f"{collection}/{name}{'/status' if 'status' in fields else ''}", fields
        )

    def delete(self, collection, name):
        self.request("DELETE", f"{collection}/{name}")

    def driver_pods(self, component):
        return self.list(f"{DRIVER_PODS}?labelSelector=app.kubernetes.io/component={component}")


def is_ready(pod):
    if pod is None or "deletionTimestamp" in pod["metadata"]:
        return False
    conditions = pod["status"].get("conditions", ())
    return any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)


def size_of(quantity):
    """The bytes of a quantity such as 64Mi."""
    shift = {"Ki": 10, "Mi": 20, "Gi": 30}.get(quantity[-2:])
    return int(quantity[:-2]) << shift if shift else int(quantity)
