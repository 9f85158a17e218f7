# shellcheck shell=bash
# What pods in a cluster need of a volume: Services, EKS Pod Identity, user namespaces, time for their probes, and their own files first.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
. "$HERE/driver.sh"
for name in service identity; do repository org/$name 1 100000; done
repository org/formats 1 17000000
for name in model.safetensors model.gguf; do random repos/org/formats/$name 40000000; done
start_hub; start_agent
HUB_ENDPOINT=$HUB_URL peer seed "$SLOW"; HUB_ENDPOINT=$HUB_URL peer one
start_driver
has_files() { diff -r "pods/$1/mount" "repos/org/$1"; }

# As with IPVS, the Service's address is one of the node's. A volume reaches only a listed Service, at its own port.
ip address add 10.96.0.5/32 dev lo
python3 "$HERE/hub.py" repos 10.96.0.5 2>>hub.log &
await curl -s 10.96.0.5:8100
key=(+AWS_ACCESS_KEY_ID=store +AWS_SECRET_ACCESS_KEY=secret)
refused 'add store.team.svc' publish none source=s3://org/service/ endpoint=http://store.team.svc:8101 "${key[@]}"
sed -i "s/registries: \[/&{host: 'store.team.svc:8101'}, /" seed.yaml one.yaml
for name in seed one; do crash $name; start $name; done
publish service source=s3://org/service/ endpoint=http://store.team.svc:8101 complete=true "${key[@]}"
has_files service
printf '127.0.0.1 localhost\n10.96.0.5 store.team.svc\n' >hosts; mount --bind hosts /etc/hosts
refused 'address of this machine' publish none source=hf://org/service endpoint=http://store.team.svc:8100

# The identity agent is at localhost, which the volume's own URLs still cannot reach.
claims=$(printf '{"aud": ["pods.eks.amazonaws.com"]}' | basenc --base64url -w0 | tr -d =)
identity=(source=s3://org/identity/ podIdentity=true
    "csi.storage.k8s.io/serviceAccount.tokens={\"pods.eks.amazonaws.com\": {\"token\": \"e30.$claims.e30\"}}")
publish identity "${identity[@]}" "endpoint=$STORE_URL"
has_files identity
refused 'address of this machine' publish none "${identity[@]}" endpoint=http://localhost:8101

if printf '6.12\n%s\n' "$(uname -r)" | sort -CV; then
    is "$(python3 "$HERE/idmap.py" pods/identity/mount config.json)" = 100000
fi

# A pod with probes waits and is told so, and one without them starts.
publish probed source=hf://org/formats & probed=$!
await grep '^probed WaitingForVolume .*probes allow' events
publish formats source=hf://org/formats
# The download began with the safetensors. The format that is read takes over, and the last one waits for both.
cmp pods/formats/mount/model-1.bin repos/org/formats/model-1.bin & reader=$!
await grep '^formats SlowVolume' events
hurry seed
wait $reader $probed
await grep -E '^storage GET .*model.gguf 20. [0-9]{6}' repos/requests
is "$(grep -E '^storage GET /stored/org/formats/.* [0-9]{6,}$' repos/requests | tail -n 1 | cut -d' ' -f3)" = /stored/org/formats/model.gguf
has_files formats
