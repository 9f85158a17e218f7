#!/bin/bash
# Runs deploy/kubernetes/examples: a pod without privileges uses the hub endpoint, the proxy and the S3 gateway, and a hook preheats an upgrade.
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
EXAMPLES=$HERE/../../deploy/kubernetes/examples
WEB=192.0.2.1:8000 STORE=192.0.2.1:8333 STORE_KEY=store:replace-the-stores-secret
# The SHA-256 of an empty body.
EMPTY=e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855

sha256() { sha256sum "$1" | cut -c-64; }

# Prints the bytes that n1's peer has received from the seed.
from_seed() { metrics n1 | awk '$1 == "d7y_peer_received_bytes_total{source=\"seed\"}" { bytes = $2 } END { print bytes + 0 }'; }

# downloads FILE ARGUMENTS: curl in the example's pod gets the file, through the swarm.
downloads() {
    local before
    before=$(from_seed)
    has "^$(sha256 "$1") " kubectl exec client -- sh -c "curl -sSf $2 | sha256sum"
    is "$(from_seed)" -ge "$((before + DATA_BYTES))"
}

step "Start a hub, a web server and an object store"
mkdir -p www/signed weed client
for file in www/signed/weights www/package.tar object; do head -c "$DATA_BYTES" /dev/urandom >$file; done
sed "/ssl/d; s/@HTTP@/$WEB/; s/@COMMIT@/0123abc/; s/@DIGEST@/$(sha256 www/signed/weights)/; s/@BYTES@/$DATA_BYTES/" \
    "$HERE/../integration/swarm/endpoints/nginx.conf" >nginx.conf
nginx -e stderr -c nginx.conf -p "$LAB" &>log/nginx &
echo "{\"identities\": [{\"name\": \"store\", \"actions\": [\"Admin\"], \"credentials\": [{\"accessKey\": \"store\", \"secretKey\": \"${STORE_KEY#*:}\"}]}]}" >weed.json
# SeaweedFS puts sockets into /tmp, below which its own program may be.
unshare --mount sh -c 'mount -t tmpfs lab /tmp && exec /proc/self/fd/3 "$@"' weed server -dir weed -ip 192.0.2.1 -master.peers none \
    -master.volumeSizeLimitMB 64 -volume.max 50 -s3 -s3.config weed.json 3<"$BIN/../tools/seaweedfs/bin/weed" &>log/weed &
put=(curl -sSf -X PUT --aws-sigv4 aws:amz:us-east-1:s3 --user "$STORE_KEY")
await "${put[@]}" -H "x-amz-content-sha256: $EMPTY" "http://$STORE/models"
await "${put[@]}" -H "x-amz-content-sha256: $(sha256 object)" -H 'Content-Type: application/octet-stream' --data-binary @object "http://$STORE/models/object"

step "Install with the example's values"
publish
for file in /usr/bin/curl $(ldd /usr/bin/curl | grep -oE '\s/\S+'); do install -D "$file" "client$file"; done
mkdir client/bin
mv client/usr/bin/curl client/bin/
cluster push client:1 base client
kubectl create namespace d7y >/dev/null
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null
sed "s|https://store.example|http://$STORE|; s|registry.example|registry.test|" "$EXAMPLES/endpoints.yaml" | kubectl apply -f - >/dev/null
release install -f "$EXAMPLES/endpoints-values.yaml" --set "node.peer.hub.endpoint=http://$WEB/hub"
rolled_out
await_swarm n1
kubectl wait --for condition=Ready pod/client --timeout "${TIMEOUT}s" >/dev/null
await kubectl exec client -- curl -s http://d7y-peer.d7y:4006/

# shellcheck disable=SC2016 # The pod's shell expands the variables.
{
    step "The hub endpoint"
    downloads www/signed/weights '-H "Authorization: Bearer hf_good" $HF_ENDPOINT/org/model/resolve/main/model.safetensors'
    step "The proxy"
    downloads www/package.tar "http://$WEB/package.tar"
    fails 407 kubectl exec client -- curl -sSf --proxy http://d7y-peer.d7y:4006 "http://$WEB/package.tar"
    step "The S3 gateway"
    downloads object "-H 'x-amz-content-sha256: $EMPTY' "'--aws-sigv4 aws:amz:$AWS_REGION:s3 --user $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY $AWS_ENDPOINT_URL/models/object'
}

step "A pre-upgrade hook preheats the new image, and a missing image stops the upgrade"
make_image first
make_image second
kubectl create namespace app >/dev/null
kubectl -n d7y create rolebinding app --role d7y-preheat --serviceaccount app:app-preheat >/dev/null
app() { helm upgrade --install app "$EXAMPLES/preheat-hook" -n app --timeout "${TIMEOUT}s" --set "d7yImage=registry.test/d7y:$IMAGE_TAG,image=registry.test/$1:1" >/dev/null; }
app first
fails app-preheat app missing
has missing kubectl -n app logs job/app-preheat
has 'first:1$' kubectl -n app get deployment app -o 'jsonpath={.spec.template.spec.containers[0].image}'
app second
has 'registry.test/second' "$BIN/d7y" preheat stat
kubectl -n app rollout status deployment/app --timeout "${TIMEOUT}s" >/dev/null
served_once second
step "Done"
