# shellcheck shell=bash
# The guide's pipeline step, for a scenario that has installed the chart on n1 and n2.
GUIDE=$HERE/../../docs/how-to/preheat.md

# layer_of IMAGE: prints the hex digest of the image's only layer.
layer_of() { skopeo inspect --raw "docker://registry.test/$1:1" | python3 -c 'import json, sys; print(json.load(sys.stdin)["layers"][0]["digest"][7:])'; }

# as_pipeline COMMAND: runs it in the chart's directory, with the guide's values, and without pipefail, as a user's shell does.
# d7y has a kubeconfig whose service account has only the role d7y-preheat.
as_pipeline() (
    set +o pipefail
    cd pipeline || return
    # shellcheck disable=SC2317,SC2329 # COMMAND calls it.
    d7y() { KUBECONFIG=ci.conf "$BIN/d7y" "$@"; }
    eval "$(grep '^values=' "$GUIDE")"
    eval "$1"
)

preheats_a_chart() {
    local layer line
    line=$(grep '^helm template my-app ' "$GUIDE")
    mkdir pipeline
    cp -r "$HERE/../../deploy/kubernetes/examples/preheat-hook" pipeline/chart
    rm pipeline/chart/templates/preheat.yaml
    echo '{image: "registry.test/my-app:1", nodeSelector: {pool: web}}' >pipeline/values.yaml
    make_image my-app
    layer=$(layer_of my-app)
    kubectl label node n2 pool=web >/dev/null
    kubectl create namespace ci >/dev/null
    kubectl -n ci create serviceaccount deployer >/dev/null
    sed "s/token: admin/token: $(kubectl -n ci create token deployer)/" "$KUBECONFIG" >pipeline/ci.conf
    fails 'is forbidden' as_pipeline "$line"
    fails 'not found' helm status my-app
    eval "$(grep '^kubectl -n d7y create rolebinding ' "$GUIDE")" >/dev/null
    await kubectl --kubeconfig pipeline/ci.conf get --raw /api/v1/namespaces/d7y/services/https:d7y-manager:https/proxy/healthy
    # An earlier release has other values, which the upgrade must not reuse.
    helm install my-app pipeline/chart --set image=registry.test/busybox:1,nodeSelector.earlier=yes >/dev/null
    as_pipeline "${line%%&&*}" 2>&1 | tee log/preheat | sed 's/^/        /'
    has '^Preheated: .*on 1 seed and 1 node with pool=web' cat log/preheat
    has "${layer:0:12}" cluster on n2 d7y task ls
    is "$(cluster on n1 d7y task ls | grep -c "${layer:0:12}" || true)" = 0
    # containerd still reads the manifest and the image's configuration from the registry.
    rm -r "registry/docker/registry/v2/blobs/sha256/${layer:0:2}/$layer"
    as_pipeline "${line#*&&}" >/dev/null
    kubectl rollout status deployment/my-app --timeout "${TIMEOUT}s" >/dev/null
    await has '^1$' bash -c 'kubectl get pods -l app=my-app -o name | wc -l'
    reads my-app my-app
    served_once my-app
    helm uninstall my-app --wait >/dev/null
}
