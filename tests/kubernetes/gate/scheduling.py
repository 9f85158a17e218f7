"""Compares the nodes of `d7y preheat --dry-run` with those that kube-scheduler chooses, for generated Nodes and pods.

Each workload has a host port and a resource of its own, and one pod for each Node. So its pods fill exactly the Nodes that can run it.
"""

import json
from random import Random

from lab import Object, Site, add_node, api, until, workload

# The site has two more Nodes.
NODES, WORKLOADS = 10, 30
LABELS = {"pool": ["a", "b", ""], "cores": ["4", "16", "many"], "example.com/spot": ["true"]}
TAINT_KEYS = ["dedicated", "example.com/gpu", "node.kubernetes.io/disk-pressure", "node.kubernetes.io/not-ready"]
EFFECTS = ["NoSchedule", "NoExecute", "PreferNoSchedule"]
PODS = "/api/v1/namespaces/default/pods"


def some(random: Random, items: list[str], chance: float) -> list[str]:
    return [item for item in items if random.random() < chance]


def generate_node(random: Random, name: str) -> None:
    labels = {key: random.choice(LABELS[key]) for key in some(random, list(LABELS), 0.75)}
    taints = [{"key": key, "value": random.choice(["", "x"]), "effect": random.choice(EFFECTS)} for key in some(random, TAINT_KEYS, 0.15)]
    resources = {f"example.com/r{number}": str(random.randrange(6)) for number in range(WORKLOADS) if random.random() < 0.8}
    resources |= {key: random.choice(["0", "1k", "1k"]) for key in some(random, ["example.com/gpu"], 0.6)}
    resources |= random.choice([{}, {}, {"cpu": "200m"}, {"memory": "1000M"}])
    add_node(name, labels, {"taints": taints, "unschedulable": random.random() < 0.15}, resources)


def generate_term(random: Random) -> Object:
    def expression(key: str) -> Object:
        operator = random.choice(["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"] if key == "cores" else ["In", "NotIn", "Exists"])
        values = {"In": some(random, LABELS[key], 0.7) or ["z"], "NotIn": some(random, LABELS[key], 0.4) or ["z"], "Gt": ["4"], "Lt": ["16"]}
        return {"key": key, "operator": operator, "values": values.get(operator, [])}

    fields = [{"key": "metadata.name", "operator": "NotIn", "values": [f"g{random.randrange(NODES)}"]}]
    return {"matchExpressions": [expression(key) for key in random.sample(list(LABELS), random.randint(1, 2))], "matchFields": fields[: random.randrange(2)]}


def generate_pod(random: Random, number: int) -> Object:
    def container(name: str) -> Object:
        limits = {key: str(random.randint(1, 2)) for key in some(random, [f"example.com/r{number}"], 0.4) + some(random, ["example.com/gpu"], 0.1)}
        resources = random.choice([{}, {}, {}, {"requests": {"cpu": 0.25}}, {"requests": {"memory": "1Gi"}}])
        return {"name": name, "image": f"registry.test/w{number}:1", "resources": resources | {"limits": limits}}

    def toleration(key: str) -> Object:
        comparison = random.choice([{"operator": "Exists"}, {"value": "x"}, {"operator": "Equal"}]) if key else {"operator": "Exists"}
        return {"key": key, "effect": random.choice(["", "", *EFFECTS])} | comparison

    terms = [generate_term(random) for _ in range(random.choice([0, 0, 1, 2]))]
    return {
        "containers": [container("main") | {"ports": [{"containerPort": 80, "hostPort": 10000 + number}]}],
        "initContainers": [container(name) | random.choice([{}, {"restartPolicy": "Always"}]) for name in some(random, ["first", "second"], 0.4)],
        "nodeSelector": {key: random.choice(LABELS[key]) for key in some(random, list(LABELS), 0.1)},
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}} if terms else {},
        "tolerations": [toleration(key) for key in some(random, [*TAINT_KEYS, "node.kubernetes.io/unschedulable", ""], 0.25)],
    }


def decided_pods(count: int) -> list[Object]:
    """Empty until every pod exists, and the scheduler has bound or refused it."""
    daemons = api("GET", "/apis/apps/v1/namespaces/default/daemonsets")["items"]
    pods = api("GET", PODS)["items"]
    is_complete = all("observedGeneration" in it["status"] for it in daemons) and len(pods) == count + sum(it["status"]["desiredNumberScheduled"] for it in daemons)
    return pods if is_complete and all(pod["spec"].get("nodeName") or pod["status"].get("conditions") for pod in pods) else []


def compare(site: Site, random: Random) -> None:
    for number in range(NODES):
        generate_node(random, f"g{number}")
    objects = [workload(f"w{number}", generate_pod(random, number), "Deployment" if number % 5 else "DaemonSet") for number in range(WORKLOADS)]
    rows = json.loads(site.preheat(objects, "--dry-run -o json", 0))
    count = 0
    for it in objects:
        if it["kind"] == "DaemonSet":
            api("POST", "/apis/apps/v1/namespaces/default/daemonsets", it)
            continue
        template = it["spec"]["template"]
        for _ in range(NODES + 2):
            count += 1
            api("POST", PODS, {"metadata": template["metadata"] | {"name": f"p{count}"}, "spec": template["spec"]})
    pods = until("the scheduler", lambda: decided_pods(count))
    bound = 0
    for it, row in zip(objects, rows, strict=True):
        expected = {pod["spec"].get("nodeName") for pod in pods if pod["metadata"]["labels"]["app"] == it["metadata"]["name"]} - {None}
        assert {node["name"] for node in row["nodes"]} == expected, f"the scheduler chose {expected}, and d7y {row}, for {json.dumps(it)}"
        bound += len(expected)
    assert 0 < bound < NODES * WORKLOADS
    print(f"d7y and the scheduler agree on {WORKLOADS} workloads, which fit in {bound} of {(NODES + 2) * WORKLOADS} cases")
