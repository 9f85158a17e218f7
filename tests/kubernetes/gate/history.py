"""A seeded history of Nodes that come, go and are tainted, and of cut connections. Each gate's exit code is checked against the stores."""

import os
import signal
from pathlib import Path
from random import Random

from lab import Site, add_node, api, ends, push, until, workload

HOLD = {"key": "startup-taint.cluster-autoscaler.kubernetes.io/d7y", "value": "new-node", "effect": "NoSchedule"}
STEPS = ["peerless", "taint", "cordon", "delete", "cut", "kill"]


def kubectl_proxies() -> list[int]:
    """The cluster has its own pid namespace, so these are the gate's."""

    def is_proxy(process: Path) -> bool:
        try:
            return (process / "cmdline").read_text().startswith("kubectl\0proxy\0")
        except OSError:
            return False

    return [int(process.name) for process in Path("/proc").glob("[0-9]*") if is_proxy(process)]


def play(site: Site, random: Random, nodes: list[str]) -> None:
    """`nodes` have peers and the label pool=web. The first one stays as it is."""
    usable = set(nodes)
    for number, step in enumerate(random.sample(STEPS, len(STEPS))):
        name = f"h{number}"
        image, layer = push(name)
        victim = random.choice(sorted(usable - {nodes[0]}) or [""])
        if step == "peerless":
            add_node(name, {"pool": "web"})
            usable.add(name)
        elif step in ("cut", "kill"):
            # A Node that is still installing d7y holds the gate open.
            add_node(name, {"pool": "web"}, {"taints": [HOLD]})
            usable.add(name)
        elif victim:
            spec = {"taints": [{"key": "dedicated", "effect": "NoExecute"}]} if step == "taint" else {"unschedulable": True}
            api("DELETE" if step == "delete" else "PATCH", f"/api/v1/nodes/{victim}", None if step == "delete" else {"spec": spec})
            usable.remove(victim)
        cold = usable - set(site.daemons) - ({name} if step in ("cut", "kill") else set())
        accepts = bool(cold) and step in ("cut", "kill", "cordon")
        app = workload("app", {"nodeSelector": {"pool": "web"}, "containers": [{"name": "app", "image": image}]})
        gate = site.begin([app], "--min-share", "100%", *(["--allow-nodes-without-d7y"] if accepts else []))
        if step in ("cut", "kill"):
            interrupt(site, step, layer, nodes[0])
            assert gate.poll() is None, gate.communicate()
            site.start_peer(name)
        ends(gate, int(bool(cold) and not accepts), *cold)
        if gate.returncode == 0:
            warm = {node for node in site.daemons if node not in ("manager", "scheduler", "seed") and site.has(node, layer)}
            assert warm == usable - cold, f"{warm} have the image, and the pod may run on {usable}"
        print(f"{step}: exit {gate.returncode} for {sorted(usable)}, of which {sorted(cold)} have no peer")
    until("the end of each kubectl", lambda: not kubectl_proxies())


def interrupt(site: Site, step: str, layer: str, node: str) -> None:
    until("the preheat", lambda: site.has(node, layer))
    if step == "kill":
        for process in kubectl_proxies():
            os.kill(process, signal.SIGKILL)
        return
    refused = site.link.refused
    site.link.cut()
    until("a request over the cut link", lambda: site.link.refused > refused)
    site.link.is_up = True
