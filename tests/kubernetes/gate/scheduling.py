"""Compares the gate with kube-scheduler, for generated Nodes and pods.

The gate must list exactly the Nodes that the scheduler chooses, or name an unknown rule and list at least those. If it passes on a share,
that share of the scheduler's Nodes must be warm, and all of them after an unknown rule.

Each workload has a resource of its own, and one pod for each Node. A host port, which the gate does not see, makes those pods fill exactly
the Nodes that can run them.
"""

import itertools
import json
from random import Random

from lab import TIMEOUT, Object, Site, add_node, api, push, until, workload

# The site has two more Nodes.
NODES, COLD_NODES, SHARE = 10, 3, 50
# The gate can evaluate the first workloads. Each of the others has one rule of unknown_rules().
KNOWN_WORKLOADS, WORKLOADS = 30, 38
LABELS = {"pool": ["a", "b", ""], "cores": ["4", "16", "many"], "example.com/spot": ["true"]}
TAINT_KEYS = ["dedicated", "example.com/gpu", "node.kubernetes.io/disk-pressure", "node.kubernetes.io/not-ready"]
EFFECTS = ["NoSchedule", "NoExecute", "PreferNoSchedule"]
PODS = "/api/v1/namespaces/default/pods"
RUNTIME_CLASSES, DEVICES = "/apis/node.k8s.io/v1/runtimeclasses", "/apis/resource.k8s.io/v1"
ON_COLD_NODES = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "cold", "operator": "Exists"}]}]}


def some(random: Random, items: list[str], chance: float) -> list[str]:
    return [item for item in items if random.random() < chance]


def generate_node(random: Random, name: str, is_cold: bool) -> None:
    labels = {key: random.choice(LABELS[key]) for key in some(random, list(LABELS), 0.75)}
    labels |= dict.fromkeys(some(random, ["sandbox"], 0.5) + ["cold"] * is_cold, "yes")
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
        "containers": [container("main")],
        "initContainers": [container(name) | random.choice([{}, {"restartPolicy": "Always"}]) for name in some(random, ["first", "second"], 0.4)],
        "nodeSelector": {key: random.choice(LABELS[key]) for key in some(random, list(LABELS), 0.1)},
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}} if terms else {},
        "tolerations": [toleration(key) for key in some(random, [*TAINT_KEYS, "node.kubernetes.io/unschedulable", ""], 0.25)],
    }


def runtime_class(name: str, label: str) -> Object:
    rules = {"nodeSelector": {label: "yes"}, "tolerations": [{"key": "dedicated", "operator": "Exists"}]}
    head = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name}}
    return head | {"handler": "runc", "scheduling": rules, "overhead": {"podFixed": {"cpu": "300m"}}}


def known_rules(name: str) -> list[Object]:
    own = {"topologyKey": "pool", "labelSelector": {"matchLabels": {"app": name}}}
    return [
        {"runtimeClassName": "in-cluster"},
        {"runtimeClassName": "in-input"},
        {"resources": {"requests": {"cpu": "1"}}},
        {"resources": {"limits": {"memory": "4Gi"}}},
        {"affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": own}]}}},
        {"topologySpreadConstraints": [own | {"maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"}]},
        {"volumes": [{"name": "data", "hostPath": {"path": "/data"}}]},
    ]


def unknown_rules(name: str) -> list[Object]:
    own = {"topologyKey": "pool", "labelSelector": {"matchLabels": {"app": name}}}
    container = {"name": "main", "image": f"registry.test/{name}:1"}
    return [
        {"runtimeClassName": "late"},
        {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "local"}}]},
        {"resourceClaims": [{"name": "device", "resourceClaimName": "device"}]},
        {"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [own]}}},
        {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [own]}}},
        {"topologySpreadConstraints": [own | {"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}]},
        {"containers": [container | {"ports": [{"containerPort": 81, "hostPort": 81}]}]},
        {"containers": [container | {"resources": {"limits": {"example.com/unlisted": "1"}}}]},
    ]


def generate_workload(random: Random, number: int) -> Object:
    name, pod = f"w{number}", generate_pod(random, number)
    if number >= KNOWN_WORKLOADS:
        return workload(name, pod | unknown_rules(name)[number - KNOWN_WORKLOADS])
    for rule in known_rules(name):
        if random.random() < 0.2:
            pod |= rule | {"affinity": pod["affinity"] | rule.get("affinity", {})}
    return workload(name, pod, "Deployment" if number % 5 else "DaemonSet")


def add_hidden_objects() -> None:
    """The gate has not seen these. They restrict their pods to the Nodes without a peer."""
    api("POST", RUNTIME_CLASSES, runtime_class("late", "cold"))
    size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadWriteMany"]}
    volume = {"capacity": size, "local": {"path": "/data"}, "nodeAffinity": {"required": ON_COLD_NODES}}
    api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": "local"}, "spec": volume | modes})
    # No controller binds the claim here.
    bound = {"name": "local", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}}
    api("POST", "/api/v1/namespaces/default/persistentvolumeclaims", {"metadata": bound, "spec": {"volumeName": "local", "resources": {"requests": size}} | modes})
    named = {"metadata": {"name": "device"}}
    pool = {"name": "pool", "generation": 1, "resourceSliceCount": 1}
    api("POST", f"{DEVICES}/deviceclasses", named | {"spec": {}})
    api("POST", f"{DEVICES}/resourceslices", named | {"spec": {"driver": "example.com", "pool": pool, "nodeSelector": ON_COLD_NODES, "devices": [{"name": "one"}]}})
    request = {"name": "one", "exactly": {"deviceClassName": "device"}}
    api("POST", f"{DEVICES}/namespaces/default/resourceclaims", named | {"spec": {"devices": {"requests": [request]}}})


def decided_pods(count: int) -> list[Object]:
    """Empty until every pod exists, and the scheduler has bound or refused it."""
    daemons = api("GET", "/apis/apps/v1/namespaces/default/daemonsets")["items"]
    pods = api("GET", PODS)["items"]
    is_complete = all("observedGeneration" in it["status"] for it in daemons) and len(pods) == count + sum(it["status"]["desiredNumberScheduled"] for it in daemons)
    return pods if is_complete and all(pod["spec"].get("nodeName") or pod["status"].get("conditions") for pod in pods) else []


def schedule(objects: list[Object]) -> list[set[str]]:
    """Returns the Nodes that the scheduler chooses for each workload."""
    count = 0
    for number, it in enumerate(objects):
        if it["kind"] == "DaemonSet":
            api("POST", "/apis/apps/v1/namespaces/default/daemonsets", it)
            continue
        template = it["spec"]["template"]
        port = {"name": "port", "image": "none", "ports": [{"containerPort": 80, "hostPort": 10000 + number}]}
        spec = template["spec"] | {"containers": [*template["spec"]["containers"], port]}
        for _ in range(NODES + 2):
            count += 1
            api("POST", PODS, {"metadata": template["metadata"] | {"name": f"p{count}"}, "spec": spec})
    pods = [pod for pod in until("the scheduler", lambda: decided_pods(count)) if pod["spec"].get("nodeName")]
    return [{pod["spec"]["nodeName"] for pod in pods if pod["metadata"]["labels"]["app"] == it["metadata"]["name"]} for it in objects]


def run_gates(site: Site, inputs: list[list[Object]]) -> list[bool]:
    """Returns whether each input has passed on a share. Four gates run at a time."""
    passed, waiting = [], iter(inputs)
    while gates := [site.begin(objects, "--min-share", f"{SHARE}%") for objects in itertools.islice(waiting, 4)]:
        for gate in gates:
            out, errors = gate.communicate(timeout=TIMEOUT)
            assert ("Preheated: " if gate.returncode == 0 else "Not preheated: ") in out, errors + out
            passed.append(gate.returncode == 0)
    return passed


def compare(site: Site, random: Random) -> None:
    names = [f"g{number}" for number in range(NODES)]
    for number, name in enumerate(names):
        generate_node(random, name, number < COLD_NODES)
    for name in names[COLD_NODES:]:
        site.start_peer(name)
    objects, own_class = [generate_workload(random, number) for number in range(WORKLOADS)], runtime_class("in-input", "sandbox")
    layers = [push(it["metadata"]["name"])[1] for it in objects]
    api("POST", RUNTIME_CLASSES, runtime_class("in-cluster", "sandbox"))
    site.await_peers(*names[COLD_NODES:])
    rows = json.loads(site.preheat([*objects, own_class], "--dry-run -o json", 0))
    passed = run_gates(site, [[it, own_class] for it in objects])
    api("POST", RUNTIME_CLASSES, own_class)
    add_hidden_objects()
    chosen = schedule(objects)
    for number, (it, row, expected) in enumerate(zip(objects, rows, chosen, strict=True)):
        listed, unknown = {node["name"] for node in row["nodes"]}, set(row["unknown_rules"])
        case = f"the scheduler chose {expected}, and d7y {row}, for {json.dumps(it)}"
        # It can happen that no generated Node has a GPU.
        assert bool(unknown - {"request for example.com/gpu"}) == (number >= KNOWN_WORKLOADS), case
        assert listed >= expected if unknown else listed == expected, case
        if passed[number]:
            warm = {name for name in expected if site.has(name, layers[number])}
            assert len(warm) * 100 >= len(expected) * (100 if unknown else SHARE), f"the gate passed with {warm} warm; {case}"
    bound = sum(map(len, chosen))
    assert 0 < bound < NODES * WORKLOADS and 0 < sum(passed) < WORKLOADS and any(chosen[KNOWN_WORKLOADS:])
    print(f"d7y and the scheduler agree on {WORKLOADS} workloads, which fit in {bound} of {(NODES + 2) * WORKLOADS} cases; {sum(passed)} passed on a share")
