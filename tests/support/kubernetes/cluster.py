# SPDX-License-Identifier: BSD-3-Clause
"""Starts the control plane, a secured Copygate cluster and the node, and installs the chart.

Only the node is emulated. Each process logs to NAME.log in the cluster's directory.
"""

import contextlib
import json
import os
import secrets
import socket
import sys

from chaos.network import Namespace

from support import vm
from support.kubernetes import (
    API_SERVER,
    HOST,
    NODE,
    PODS,
    SERVICES,
    SHELL_PORT,
    images,
    node,
    sidecars,
)
from support.kubernetes.api import CSI_NODES, Api, ApiError, is_ready
from support.process import Daemon, says, tail
from support.tools import CLEAN_ENV, COPYGATE, ROOT, copygate, run, which
from support.up import Up
from support.waiting import LIMIT_S, wait_until

CHART = ROOT / "packaging/helm/copygate-csi"
MDS = f"{HOST}:6700"
PROGRAMS = (
    *("kubelet", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "helm"),
    *("etcd", "openssl", "systemctl", "mmdebstrap"),
)
NETWORK = f"""link set lo up
address add {API_SERVER} dev lo
tuntap add tap0 mode tap
address add {HOST}/24 dev tap0
link set tap0 up
route add {PODS} via {NODE}
"""
NO_PROXY = {"no_proxy": "*", "NO_PROXY": "*"}


def missing():
    """Why no cluster can run here, or None."""
    if os.geteuid() != 0 or os.uname().machine != "x86_64":
        return "the Kubernetes node needs root on x86-64"
    for program in PROGRAMS:
        if which(program) is None:
            return f"no {program}: make test-kubernetes installs it"
    return vm.missing()


def wait(condition, what):
    return wait_until(condition, what, interval=1, limits=6)


class Cluster:
    """What an administrator does with a running cluster."""

    def __init__(self, folder, namespace):
        self.folder, self.namespace = folder, namespace
        self.api = Api(folder, namespace.run)

    def run(self, *words, **options):
        env = {"KUBECONFIG": str(self.folder / "kubeconfig"), "HOME": str(self.folder), **NO_PROXY}
        return run(*self.namespace.argv(words), env=env, timeout=3 * LIMIT_S, **options).stdout

    def copygate(self, *words):
        admin = ("--mds", MDS, "--identity", self.folder / "admin")
        return json.loads(self.run(COPYGATE, *admin, "--json", *words))

    def on_node(self, script):
        """Runs a shell script as root on the node, and returns its output."""
        address = (NODE, SHELL_PORT)
        with self.namespace.run(lambda: socket.create_connection(address, LIMIT_S)) as shell:
            shell.sendall(f"(set -e\n{script}\n) </dev/null; echo status $?; exit\n".encode())
            with shell.makefile(errors="replace") as stream:
                output, _, status = stream.read().rpartition("status ")
        assert status == "0\n", output + status
        return output

    def in_pod(self, pod, script):
        return self.run("kubectl", "exec", pod, "--", "sh", "-ec", script)

    def helm(self, *settings):
        """Installs or upgrades the chart. Settings of earlier calls are dropped."""
        words = ["helm", "upgrade", "--install", "copygate", CHART, "--namespace=copygate"]
        self.run(*words, "--values", self.folder / "values.json", *(f"--set={s}" for s in settings))

    def wait_for_driver(self):
        for component in ("node", "controller"):
            wait(
                lambda c=component: any(map(is_ready, self.api.driver_pods(c))),
                f"a {component} pod",
            )
        wait(lambda: self.api.list(CSI_NODES)[0]["spec"]["drivers"], "the driver's registration")

    def report(self):
        """The state and the ends of the logs, for a failed test."""
        logs = "logs --namespace=copygate --selector=app.kubernetes.io/name --all-containers"
        commands = ("get pods,pvc -A", "events -A --types=Warning", f"{logs} --prefix --tail=20")
        parts = [self.run("kubectl", *command.split(), status=None) for command in commands]
        parts += [tail(self.folder / f"{name}.log") for name in ("sidecars", "node")]
        return "\n".join(parts)


def _write_credentials(folder):
    token = secrets.token_hex()
    (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run(
        *("openssl", "req", "-x509", "-nodes", "-days", "2", "-subj", "/CN=kubernetes"),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
        *("-addext", f"subjectAltName=IP:{API_SERVER}"),
        *("-keyout", folder / "api.key", "-out", folder / "api.crt"),
    )
    server = {"server": f"https://{API_SERVER}", "certificate-authority": "api.crt"}
    config = {
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "kubeconfig").write_text(json.dumps(config))


def _start_control_plane(cluster, start):
    def serves():
        with contextlib.suppress(OSError, ApiError):
            return cluster.api.request("GET", "/readyz")

    folder, etcd = cluster.folder, "http://127.0.0.1:2379"
    key, certificate = folder / "api.key", folder / "api.crt"
    start("etcd", "etcd", f"--data-dir={folder}/etcd")
    start(
        *("api", "kube-apiserver", f"--etcd-servers={etcd}", "--allow-privileged"),
        *(f"--bind-address={API_SERVER}", f"--advertise-address={HOST}", "--secure-port=443"),
        *(f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}"),
        *(f"--token-auth-file={folder}/tokens.csv", "--authorization-mode=RBAC"),
        *(f"--service-account-key-file={certificate}", f"--service-account-signing-key-file={key}"),
        *(
            f"--service-account-issuer=https://{API_SERVER}",
            f"--service-cluster-ip-range={SERVICES}",
        ),
        "--kubelet-preferred-address-types=InternalIP",
    )
    wait(serves, "the API server")
    common = (f"--kubeconfig={folder}/kubeconfig", "--leader-elect=false", "--secure-port=0")
    start("scheduler", "kube-scheduler", *common)
    start(
        *("manager", "kube-controller-manager", *common, f"--root-ca-file={certificate}"),
        *("--node-monitor-grace-period=1h", f"--flex-volume-plugin-dir={folder}/flex"),
    )


def _start_store(cluster, start):
    folder = cluster.folder
    with Up(folder) as up:
        admin = ("--mds", up.ready["mds"], "--identity", folder / "admin")
        copygate(*admin, "cluster", "init", "--machine-identity", folder / "machine")
    start(
        *("store", COPYGATE, "up", "--json", f"--data={folder}/data", "--wal-size=64M"),
        *(f"--identity={folder}/machine", "--nbd=none", f"--mds-listen={MDS}"),
        *(f"--chunkserver-listen={HOST}:6710", f"--fs-listen={HOST}:6730"),
    )
    wait(lambda: says(folder / "store.log", "\n}\n"), "the Copygate cluster")
    cluster.copygate("cluster", "secure")


def _start_sidecars(cluster, start):
    sidecars.define_snapshots(cluster.api)
    start("sidecars", sys.executable, "-P", "-m", sidecars.__name__, cluster.folder)


def _install(cluster, image):
    """Follows docs/kubernetes.md."""
    identity = cluster.folder / "identity"
    scope = ("--write=kubernetes", "--write=filesystems")
    cluster.copygate("user", "create", "kubernetes", *scope, "--output", identity)
    cluster.run("kubectl", "create", "namespace", "copygate")
    cluster.run(
        *("kubectl", "--namespace=copygate", "create", "secret", "generic", "copygate-identity"),
        *(f"--from-file={identity / name}" for name in ("identity.pem", "ca-cert.pem")),
    )
    values = {
        "mds": [MDS],
        "image": {"repository": images.name_in(image).rpartition(":")[0], "pullPolicy": "Never"},
        "controller": {"replicas": 1},
        "shared": {"enabled": True},
        "sidecars": {name: images.name_of(name) for name in images.SIDECARS},
    }
    (cluster.folder / "values.json").write_text(json.dumps(values))
    cluster.helm()


@contextlib.contextmanager
def running(folder, image):
    """Yields a Cluster whose node is still starting. `image` is the result of `make image`."""
    with contextlib.closing(Namespace()) as namespace, contextlib.ExitStack() as processes:

        def start(name, *words):
            argv = namespace.argv([str(word) for word in words])
            env = CLEAN_ENV | NO_PROXY | {"PYTHONPATH": str(ROOT / "tests")}
            daemon = Daemon(name, argv, folder / f"{name}.log", lambda: True, env)
            processes.callback(daemon.start().kill)

        _write_credentials(folder)
        cluster = Cluster(folder, namespace)
        cluster.run("ip", "-batch", "-", stdin=NETWORK.encode())
        start("node", *node.prepare(folder, image))
        _start_control_plane(cluster, start)
        _start_sidecars(cluster, start)
        _start_store(cluster, start)
        _install(cluster, image)
        yield cluster
