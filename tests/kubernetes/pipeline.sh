# shellcheck shell=bash
# The guide's pipeline step, for a scenario that has installed the chart on n1 and n2.

# layer_of IMAGE: prints the hex digest of the image's only layer.
layer_of() { skopeo inspect --raw "docker://registry.test/$1:1" | python3 -c 'import json, sys; print(json.load(sys.stdin)["layers"][0]["digest"][7:])'; }

# as_in_guide COMMAND: runs it in the chart's directory, with the guide's function and values, and without pipefail, as a user's shell does.
as_in_guide() (
    set +o pipefail
    cd pipeline || return
    eval "$(grep -E '^(d7y\(\) |values=)' "$HERE/../../docs/how-to/kubernetes.md")"
    eval "$1"
)

preheats_a_chart() {
    local layer line
    line=$(grep '^helm template my-app ' "$HERE/../../docs/how-to/kubernetes.md")
    mkdir pipeline
    cp -r "$HERE/../../deploy/kubernetes/examples/preheat-hook" pipeline/chart
    rm pipeline/chart/templates/preheat.yaml
    echo '{image: "registry.test/my-app:1", nodeSelector: {pool: web}}' >pipeline/values.yaml
    make_image my-app
    layer=$(layer_of my-app)
    kubectl label node n2 pool=web >/dev/null
    kubectl -n d7y get secret d7y -o 'jsonpath={.data.root-password}' | base64 -d | in_manager d7y login --password-stdin --scope all &>/dev/null
    # A `kubectl exec` that a restart of the kubelet has cut exits 0 without the result.
    is "$(as_in_guide "kubectl() { cat >/dev/null; }; ${line%%&&*} || echo stopped")" = stopped
    as_in_guide "${line%%&&*}" 2>&1 | tee log/preheat | sed 's/^/        /'
    has '^Preheated: .*on 1 seed and 1 node with pool=web' cat log/preheat
    has "${layer:0:12}" cluster on n2 d7y task ls
    is "$(cluster on n1 d7y task ls | grep -c "${layer:0:12}" || true)" = 0
    # containerd still reads the manifest and the image's configuration from the registry.
    rm -r "registry/docker/registry/v2/blobs/sha256/${layer:0:2}/$layer"
    as_in_guide "${line#*&&}" >/dev/null
    kubectl rollout status deployment/my-app --timeout "${TIMEOUT}s" >/dev/null
    reads my-app my-app
    served_once my-app
    helm uninstall my-app --wait >/dev/null
}
