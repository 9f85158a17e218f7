# `d7y warm-up` before a real kube-apiserver, as the account of deploy/kubernetes/warm-up.yaml. There is no manager, so no image comes.
set -euo pipefail
[ -n "${OWN_NETWORK:-}" ] || OWN_NETWORK=1 exec unshare --net bash "$0"
ip link set lo up
MANIFEST=$(realpath "$(dirname "$0")/../../../../deploy/kubernetes/warm-up.yaml")
PATH=$BIN:$TOOLS/kubernetes/bin:$PATH
WORK=$(mktemp -d); cd "$WORK"
trap 'kill -9 $(jobs -p) 2>/dev/null; wait 2>/dev/null; rm -rf "$WORK"' EXIT

openssl genrsa -out accounts.key 2048 2>/dev/null
echo admin,admin,1,system:masters >tokens
etcd --data-dir etcd >etcd.log 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --bind-address 127.0.0.1 --advertise-address 192.0.2.1 \
    --token-auth-file tokens --authorization-mode RBAC --service-cluster-ip-range 10.0.0.0/24 --service-account-issuer judge \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key >api.log 2>&1 &
k() { kubectl --cache-dir cache --server https://127.0.0.1:6443 --certificate-authority certs/apiserver.crt --token admin "$@"; }
until k get namespace kube-system >/dev/null 2>&1; do
    [ $SECONDS -lt 300 ] || { tail api.log; exit 1; }
    sleep 2
done

k apply -f "$MANIFEST"
k create -f - <<'END'
apiVersion: v1
kind: Node
metadata: {name: n1, labels: {d7y.io/cold: "true", zone: a}}
spec:
  taints:
    - {key: d7y.io/cold, effect: NoSchedule}
    - {key: gpu, effect: NoSchedule}
    - {key: d7y.io/cold, effect: NoExecute}
END
marks() { k get node n1 -o jsonpath='{.spec.taints[*].key} {.metadata.labels}'; }
mkdir account; cp certs/apiserver.crt account/ca.crt
echo '{manager: {address: "127.0.0.1:1"}, transfer: {listen: "127.0.0.1:0"}, store: {directory: '"$WORK"'}}' >peer.yaml
warm_up() {
    KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=6443 NODE_NAME=n1 \
        d7y warm-up --peer peer.yaml --service-account account --timeout 1s --untaint d7y.io/cold --unlabel d7y.io/cold "$@"
}
cold=$(marks)

k -n kube-system create serviceaccount stranger
k -n kube-system create token stranger >account/token
if warm_up 2>said; then exit 1; fi
grep 'failed to remove the taints.*403' said
k -n kube-system create token d7y-warm-up >account/token
if warm_up --on-failure hold; then exit 1; fi
[ "$(marks)" = "$cold" ]
warm_up
[ "$(marks)" = 'gpu node.kubernetes.io/not-ready {"zone":"a"}' ]
warm_up
echo "released: $(marks)"
