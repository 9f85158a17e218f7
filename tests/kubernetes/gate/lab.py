"""d7y's daemons beside the control plane of cluster.sh, and a pipeline that has only the role d7y-preheat."""

import base64
import contextlib
import http.client
import json
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Object = dict[str, Any]
HOST = "192.0.2.1"
# No check asserts a time. This deadline only ends a run that is stuck.
TIMEOUT = 300


def run(*words: str, stdin: str = "") -> str:
    return subprocess.run(words, input=stdin, text=True, stdout=subprocess.PIPE, check=True).stdout


def until(what: str, condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(0.1)
    raise TimeoutError(what)


def api(method: str, path: str, body: Object | None = None) -> Any:
    """Asks Kubernetes as its administrator."""
    connection = http.client.HTTPSConnection(HOST, 6443, timeout=TIMEOUT)
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    connection.request(method, path, body and json.dumps(body), {"Authorization": "Bearer admin", "Content-Type": kind})
    response = connection.getresponse()
    answer = json.load(response)
    if response.status >= 300:
        raise OSError(f"{method} {path}: {answer}")
    return answer


def add_node(name: str, labels: Object, spec: Object | None = None, resources: Object | None = None) -> None:
    amounts = {"pods": "500", "cpu": "1k", "memory": "1Ti"} | (resources or {})
    metadata = {"name": name, "labels": {"kubernetes.io/os": "linux"} | labels}
    api("POST", "/api/v1/nodes", {"metadata": metadata, "spec": spec or {}, "status": {"capacity": amounts, "allocatable": amounts}})


def workload(name: str, pod: Object, kind: str = "Deployment") -> Object:
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": {"selector": {"matchLabels": {"app": name}}, "template": template}}


def push(name: str) -> tuple[str, str]:
    """Returns a new image, and the digest of its layer."""
    Path(f"images/{name}").mkdir(parents=True)
    Path(f"images/{name}/data").write_bytes(os.urandom(200_000))
    run("cluster", "push", f"{name}:1", f"images/{name}")
    image = f"registry.test/{name}:1"
    return image, json.loads(run("skopeo", "inspect", "--raw", "--creds", "alice:secret", f"docker://{image}"))["layers"][0]["digest"]


class Link:
    """The pipeline's network path to the API server."""

    def __init__(self) -> None:
        self.listener = socket.create_server((HOST, 0))
        self.sockets: list[socket.socket] = []
        self.is_up, self.refused = True, 0
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while client := self.listener.accept()[0]:
            if not self.is_up:
                self.refused += 1
                client.close()
                continue
            server = socket.create_connection((HOST, 6443))
            self.sockets += [client, server]
            for pair in [(client, server), (server, client)]:
                threading.Thread(target=self.copy, args=pair, daemon=True).start()

    @staticmethod
    def copy(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def cut(self) -> None:
        self.is_up = False
        for connection in self.sockets:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


class Site:
    """The daemons end with the cluster's namespaces."""

    def __init__(self) -> None:
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self.link = Link()
        run("d7y", "cluster", "init", "--file", "secrets/cluster.secret")
        self.start_manager()
        self.start("scheduler", "scheduler", {"settle": "100ms", "manager": {"address": "127.0.0.1:65003"}})
        self.start_peer("seed", "seed")
        run("kubectl", "create", "serviceaccount", "ci")
        run("kubectl", "-n", "d7y", "create", "rolebinding", "ci", "--role", "d7y-preheat", "--serviceaccount", "default:ci")
        self.write_kubeconfig("ci")
        until("the manager's Service", lambda: api("GET", "/api/v1/namespaces/d7y/services/https:d7y-manager:https/proxy/api/v1/sign-in") is not None)

    def start(self, name: str, program: str, config: Object, **variables: str) -> None:
        config["cluster"] = {"secretFile": f"{Path.cwd()}/secrets/cluster.secret", "stateFile": f"{Path.cwd()}/{name}.state"}
        Path(f"{name}.yaml").write_text(json.dumps(config))
        with open(f"log/d7y-{name}", "a") as log:
            self.daemons[name] = subprocess.Popen([f"d7y-{program}", "--config", f"{name}.yaml"], stdout=log, stderr=log, env=os.environ | variables)

    def start_manager(self) -> None:
        account = Path("/run/secrets/kubernetes.io/serviceaccount")
        account.mkdir(parents=True)
        (account / "token").write_text(run("kubectl", "-n", "d7y", "create", "token", "d7y-manager"))
        (account / "ca.crt").write_text(Path("ca.crt").read_text())
        config = {
            "directory": f"{Path.cwd()}/manager",
            "initialRootPassword": "only-for-this-test",
            "rest": {"listen": "0.0.0.0:8080"},
            "hub": {"endpoint": "http://127.0.0.1:1/hub-of-the-cluster"},
            "hosts": {"kubernetesServiceAccount": "d7y/d7y-node"},
        }
        self.start("manager", "manager", config, KUBERNETES_SERVICE_HOST=HOST, KUBERNETES_SERVICE_PORT="6443")
        add_node("control", {}, {"taints": [{"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}]})
        labels = {"app.kubernetes.io/name": "d7y", "app.kubernetes.io/component": "manager"}
        spec = {"nodeName": "control", "serviceAccountName": "d7y-manager", "containers": [{"name": "manager", "image": "none"}]}
        api("POST", "/api/v1/namespaces/d7y/pods", {"metadata": {"name": "manager", "labels": labels}, "spec": spec})
        status = {"phase": "Running", "podIP": HOST, "podIPs": [{"ip": HOST}], "conditions": [{"type": "Ready", "status": "True"}]}
        api("PATCH", "/api/v1/namespaces/d7y/pods/manager/status", {"status": status})

    def start_peer(self, name: str, role: str = "node") -> None:
        port = 4100 + 10 * len(self.daemons)
        config = {
            "peerId": name,
            "role": role,
            "manager": {"address": "127.0.0.1:65003"},
            "local": {"socket": f"/run/d7y/{name}.sock"},
            "store": {"directory": f"{Path.cwd()}/store-{name}", "keepFreePercent": 0},
            "indexTrust": {"signingKeyFile": f"{Path.cwd()}/secrets/{'index.key' if role == 'seed' else 'none'}"},
            "transfer": {"listen": f"127.0.0.1:{port}", "advertise": f"127.0.0.1:{port}"},
            "observability": {"listen": [f"127.0.0.1:{port + 2}"]},
        }
        self.start(name, "peer", config)

    def await_peers(self, *names: str) -> None:
        until("the peers", lambda: {peer["host_name"] for peer in self.as_root("peers?per_page=100")} >= set(names))

    @staticmethod
    def as_root(path: str) -> Any:
        connection = http.client.HTTPConnection("127.0.0.1", 8080, timeout=TIMEOUT)
        connection.request("GET", f"/api/v1/{path}", headers={"Authorization": "Basic " + base64.b64encode(b"root:only-for-this-test").decode()})
        return json.load(connection.getresponse())

    def has(self, name: str, layer: str) -> bool:
        tasks = json.loads(run("d7y", "task", "--peer", f"{name}.yaml", "ls", "-o", "json")) if name in self.daemons else []
        return any(layer in (task["id"], task["digest"]) and task["piecesPresent"] == task["pieces"] for task in tasks)

    def write_kubeconfig(self, account: str) -> None:
        config = Path("admin.conf").read_text().replace(":6443", f":{self.link.listener.getsockname()[1]}")
        Path(f"{account}.conf").write_text(config.replace("token: admin", "token: " + run("kubectl", "create", "token", account).strip()))

    def begin(self, objects: list[Object], *flags: str, account: str = "ci") -> subprocess.Popen[str]:
        # An earlier gate may still be reading its file.
        Path("input.json").unlink(missing_ok=True)
        Path("input.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
        words = ["d7y", "preheat", *(["-f", "-"] if objects else []), *flags]
        with open("input.json") as stdin:
            environment = os.environ | {"KUBECONFIG": f"{account}.conf", "TMPDIR": "/run"}
            return subprocess.Popen(words, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment)

    def preheat(self, objects: list[Object], flags: str, code: int, *words: str, account: str = "ci") -> str:
        return ends(self.begin(objects, *flags.split(), account=account), code, *words)


def ends(gate: subprocess.Popen[str], code: int, *words: str) -> str:
    """Checks the exit code, and that the output has these words. Returns standard output."""
    out, errors = gate.communicate(timeout=TIMEOUT)
    assert gate.returncode == code and all(word in out + errors for word in words), f"expected {code} with {words}, got {gate.returncode}:\n{errors}{out}"
    return out
