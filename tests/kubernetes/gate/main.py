"""The checks of gate.sh. The argument `scheduling` runs only the comparison with the scheduler."""

import json
import os
import subprocess
import sys
from pathlib import Path
from random import Random

import history
import scheduling
from lab import Object, Site, add_node, api, push, run, until, workload


def deployment(name: str, image: str, resources: Object | None = None, **pod: object) -> Object:
    return workload(name, {"containers": [{"name": name, "image": image, "resources": {"limits": resources or {}}}], **pod})


def share_holds_for_each_workload(site: Site) -> None:
    (web, web_layer), (llm, llm_layer) = push("web"), push("llm")
    taint = {"taints": [{"key": "nvidia.com/gpu", "effect": "NoSchedule"}]}
    add_node("gpu", {}, taint, {"nvidia.com/gpu": "1"})
    objects = [deployment("web", web), deployment("llm", llm, {"nvidia.com/gpu": 1})]
    site.preheat(objects, "--dry-run", 0, "Deployment/llm", "gpu (d7y is not installed)", "a, b, c")
    assert not site.has("seed", web_layer)
    advice = "gpu (d7y is not installed); install d7y on the Nodes that lack it, or leave them out with a selector or with `d7y preheat --allow-nodes-without-d7y`; left out, "
    site.preheat(objects, "--min-share 50%", 1, "reached 0 of 1", advice, "a (nvidia.com/gpu), b (nvidia.com/gpu), c (nvidia.com/gpu)\n")
    failed = {"conditions": [{"type": "D7yReady", "status": "False", "reason": "Failed", "message": "no space"}]}
    api("PATCH", "/api/v1/nodes/gpu/status", {"status": failed})
    site.preheat([], f"{web} --min-share 100% --allow-nodes-without-d7y", 1, "gpu (d7y is Failed: no space)")
    site.preheat([], f"{web} --scope all-peers", 0, "not reached: gpu")
    site.preheat([deployment("web", web, runtimeClassName="sandbox")], "--min-share 100%", 1, "not reached: gpu")
    api("DELETE", "/api/v1/nodes/gpu")
    add_node("virtual", {}, {"taints": [{"key": "virtual-kubelet.io/provider", "effect": "NoSchedule"}]})
    last = site.preheat(objects, "--min-share 100% --allow-no-nodes", 0, "has too little nvidia.com/gpu").splitlines()[-1]
    assert last.startswith("Preheated: ") and last.endswith("No node can run Deployment/llm."), last
    assert [site.has(peer, layer) for peer in ("seed", "a") for layer in (web_layer, llm_layer)] == [True, True, True, False]
    mistyped = [deployment("web", web, nodeSelector={"pool": "wbe"})]
    site.preheat([*mistyped, deployment("other", llm)], "", 1, "no node matches the selector pool=wbe", "--allow-no-nodes", "No node can run Deployment/web")
    site.preheat(mistyped, "--allow-no-nodes", 0, "on 1 seed and no node")


def classes_come_from_the_cluster(site: Site) -> None:
    image = "registry.test/web:1"
    add_node("sandbox", {"sandbox": "yes"}, resources={"example.com/npu": "1"})
    sandboxed, device = [deployment("web", image, runtimeClassName="kata")], [deployment("web", image, {"example.com/npu": 1})]
    site.preheat(sandboxed, "--min-share 60%", 1, "because of its RuntimeClass kata", "reached 3 of 4", "100% are required")
    site.preheat(sandboxed, "", 1, "because of its RuntimeClass kata", "100% are required")
    site.preheat(sandboxed, "--min-share 60% --selector pool=web", 0)
    api("POST", scheduling.RUNTIME_CLASSES, {"metadata": {"name": "kata"}, "handler": "kata", "scheduling": {"nodeSelector": {"sandbox": "yes"}}})
    site.preheat(sandboxed, "--min-share 60%", 1, "reached 0 of 1", "60% are required")
    site.preheat(device, "--min-share 60%", 1, "reached 0 of 1", "too little of a resource: a (example.com/npu), b")
    api("POST", f"{scheduling.DEVICES}/deviceclasses", {"metadata": {"name": "npu"}, "spec": {"extendedResourceName": "example.com/npu"}})
    site.preheat(device, "--min-share 60%", 1, "because of its request for example.com/npu", "reached 3 of 4")
    api("DELETE", "/api/v1/nodes/sandbox")


def pull_secrets_need_the_right_to_read_them(site: Site) -> None:
    image, layer = push("private/app")
    run("kubectl", "create", "secret", "docker-registry", "pull", "--docker-server=registry.test", "--docker-username=alice", "--docker-password=secret")
    api("POST", "/api/v1/namespaces/default/serviceaccounts", {"metadata": {"name": "app"}, "imagePullSecrets": [{"name": "pull"}]})
    site.preheat([deployment("app", image, imagePullSecrets=[{"name": "pull"}])], "", 1, "not using the pull secret default/pull")
    run("kubectl", "create", "role", "pull", "--verb=get", "--resource=secrets,serviceaccounts", "--resource-name=pull", "--resource-name=app")
    run("kubectl", "create", "rolebinding", "pull", "--role=pull", "--serviceaccount=default:ci")
    until("the role", lambda: subprocess.run(["kubectl", "--kubeconfig=ci.conf", "auth", "can-i", "-q", "get", "secret/pull"], check=False).returncode == 0)
    site.preheat([deployment("app", image, serviceAccountName="app")], "--min-share 100%", 0, "using the login from the pull secret default/pull")
    assert site.has("a", layer)


def role_allows_only_preheats(site: Site) -> None:
    image = "registry.test/web:1"
    run("kubectl", "create", "serviceaccount", "other")
    site.write_kubeconfig("other")
    site.preheat([], image, 1, "is forbidden", "create rolebinding", account="other")
    site.preheat([], f"{image} --context missing", 1, "cannot use the kubeconfig ci.conf", "missing")
    site.preheat([], image, 1, "cannot use the kubeconfig nobody.conf", account="nobody")
    site.preheat([], f"rm {image}", 1, "allows only preheats")
    site.preheat([], f"{image} --pin-until 0s", 1, "without pins")
    site.preheat([], f"{image} --schedule @daily", 1, "allows only preheats")
    site.preheat([], "hf://org/model", 1, "127.0.0.1:1")

    def status(path: str, account: str, *flags: str) -> str:
        token = run("kubectl", "-n", "d7y", "create", "token", account, *flags).strip()
        url = f"http://127.0.0.1:8080/api/v1/{path}"
        return run("curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "-H", f"x-d7y-kubernetes-token: {token}", url)

    audience = "--audience=d7y-preheat"
    assert [status(path, "d7y-preheat", audience) for path in ("jobs/1", "jobs", "users", "peers")] == ["200", "200", "403", "403"]

    def jobs(*flags: str) -> list[int]:
        out = run("env", "KUBECONFIG=ci.conf", "TMPDIR=/run", "d7y", "job", "ls", "-o", "json", *flags)
        return [job["user_id"] for job in json.loads(out)]

    run("d7y", "preheat", image, "--manager", "http://127.0.0.1:8080", "--as-user", "root", stdin="only-for-this-test")
    root = site.as_root("jobs")[0]["user_id"]
    assert root != -1 and set(jobs()) == {-1} and not jobs("--user-id", str(root)), "the role lists only its own jobs"
    for wrong in [("d7y-preheat",), ("d7y-node", audience), ("d7y-preheat", audience, "--duration=2h")]:
        assert status("jobs/1", *wrong) == "401", wrong
    ci, other = (set(run("kubectl", "--kubeconfig", f"{it}.conf", "-n", "d7y", "auth", "can-i", "--list").split()) for it in ("ci", "other"))
    assert ci - other == {"serviceaccounts/token", "[d7y-preheat]", "services/proxy", "[https:d7y-manager:https]", "[get", "create", "delete]"}, ci - other


def pod_needs_no_kubectl(site: Site) -> None:
    """As in the example hook."""
    Path("account").mkdir()
    Path("account/token").write_text(run("kubectl", "create", "token", "ci"))
    Path("account/ca.crt").write_text(Path("ca.crt").read_text())
    pod = "mount --bind account /run/secrets/kubernetes.io/serviceaccount && exec env -i KUBERNETES_SERVICE_HOST=192.0.2.1 KUBERNETES_SERVICE_PORT=6443"
    out = subprocess.check_output(["unshare", "--mount", "sh", "-c", f"{pod} $BIN/d7y preheat registry.test/web:1 --min-share 100% -o json"])
    assert json.loads(out)[0]["holders"]["nodes"] == 3, out


def main() -> None:
    seed = int(os.environ.get("D7Y_SEED", "1"))
    print(f"D7Y_SEED={seed}")
    site, nodes = Site(), ["a", "b", "c"]
    if sys.argv[1:] != ["scheduling"]:
        for name in nodes:
            add_node(name, {"pool": "web"})
            site.start_peer(name)
        site.await_peers("seed", *nodes)
        share_holds_for_each_workload(site)
        classes_come_from_the_cluster(site)
        pull_secrets_need_the_right_to_read_them(site)
        role_allows_only_preheats(site)
        pod_needs_no_kubectl(site)
        history.play(site, Random(seed), nodes)
        for node in api("GET", "/api/v1/nodes")["items"]:
            if node["metadata"]["name"] not in ("control", "a"):
                api("DELETE", f"/api/v1/nodes/{node['metadata']['name']}")
    until("the manager", lambda: site.as_root("schedulers"))
    scheduling.compare(site, Random(seed))


main()
