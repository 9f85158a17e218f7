# shellcheck shell=bash
# The CSI driver without a kubelet: whose credentials count, what is shared and kept, and what survives a crash.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
. "$HERE/driver.sh"
repository org/open 1 $(((32 << 20) + 7)); repository org/gated 2 2000000; repository org/large 3 20000000
start_hub
HUB_ENDPOINT=$HUB_URL peer seed "$SLOW"; STORE=80MiB HUB_ENDPOINT=$HUB_URL peer one
# The node's own credentials must open nothing.
as store 8101; export HF_TOKEN=hf_good
start_driver
unset HF_TOKEN
has_files() { setpriv --reuid 1000 ls "pods/$1/mount" >/dev/null && diff -r "pods/$1/mount" "repos/$2"; }
device() { stat -c %d "pods/$1/mount"; }
status() { d7y status --peer one.yaml --snapshotter snapshotter.yaml; }
shows() { status | grep -E "$1"; }

# A pod starts before its model has arrived, and the download goes on without a read. Pods that start together share one mount.
publish a source=hf://org/open & publish b source=hf://org/open; wait $!
shows '^hf://org/open +[0-9]{1,2} % .* team/a +downloading'
is "$(device a)" = "$(device b)"
is "$(grep -c "/pods/[ab]/mount fuse.d7y ro,nosuid,nodev" /proc/mounts)" = 2
hurry seed
await shows '100 % .* team/a +complete after'
is "$(received seed origin)" -lt $((33 << 20))
has_files a org/open
is "$(measured volume_mounts_total)" = 2
d7y why a | grep -q 'The volume hf://org/open of team/a delayed the start by'
refused Read-only touch pods/b/mount/new

# Each pod's own credentials decide, also about files that the node has.
publish gated source=hf://org/gated complete=true +HF_TOKEN=hf_good
shows '100 % .* team/gated'
has_files gated org/gated
refused '401 Unauthorized.*no nodePublishSecretRef' publish none source=hf://org/gated
refused 'is selected; check the attributes include and exclude' publish none source=hf://org/open include='*.pt'
refused '401 Unauthorized' publish none source=hf://org/gated +HF_TOKEN=hf_wrong
is "$(measured 'volume_failures_total{reason="Denied"}')" = 2
is "$(measured 'volume_failures_total{reason="Selection"}')" = 1
publish other source=hf://org/gated +HF_TOKEN=hf_other include='*.bin' exclude=model-2.bin
is "$(ls pods/other/mount)" = model-1.bin
echo hf_other >repos/tokens
refused '401 Unauthorized' publish none source=hf://org/gated +HF_TOKEN=hf_good
refused 'needs a nodePublishSecretRef' publish none source=s3://org/gated/ "endpoint=$STORE_URL"
publish bucket source=s3://org/gated "+AWS_ENDPOINT_URL=$STORE_URL" +AWS_ACCESS_KEY_ID=store +AWS_SECRET_ACCESS_KEY=secret
has_files bucket org/gated
refused 'failed: 403 Forbidden.*check the Secret' publish none source=s3://org/gated/ "endpoint=$STORE_URL" +AWS_ACCESS_KEY_ID=other +AWS_SECRET_ACCESS_KEY=secret
claims=$(printf '{"aud": ["sts.amazonaws.com"], "sub": "system:serviceaccount:team:default"}' | basenc --base64url -w0 | tr -d =)
role=(source=s3://org/gated/ "endpoint=$STORE_URL" "stsEndpoint=$STORE_URL"
    "csi.storage.k8s.io/serviceAccount.tokens={\"sts.amazonaws.com\": {\"token\": \"e30.$claims.e30\"}}")
publish role "${role[@]}" roleArn=arn:aws:iam::1:role/team complete=true
has_files role org/gated
refused AccessDenied publish none "${role[@]}" roleArn=arn:aws:iam::1:role/others

# Each refusal names its cause, and leaves nothing.
refused 'check the name' publish none source=hf://org/missing
refused 'does not fit: it has 60.0 MB' publish none source=hf://org/large
refused 'must begin with' publish none "source=file://$HOME/repos/"
refused 'address of this machine' publish none source=http://localhost:8100/org/open/resolve/main/config.json
refused 'address of this machine' publish none source=hf://org/open endpoint=http://127.0.0.2:8100
refused 'address of this machine' publish none source=oci://127.0.0.2:8100/org/open:1
is -z "$(ls pods/none)"
for pod in gated other bucket role; do unpublish $pod; done

# Other downloads evict nothing of a volume, not after a crash of any process either.
mounts() { for id in $(pgrep -x d7y); do grep -qa "$HOME/pods/[ab]/" "/proc/$id/cmdline" && echo "$id"; done || true; }
has_both() { is "$(mounts | wc -l)" = 2 && has_files b org/open; }
mkfifo go
{ read -r _ <go && cmp - repos/org/open/model-1.bin; } <pods/b/mount/model-1.bin &
reader=$!
crash snapshotter; start_driver; crash one; start one
# The older process is the keeper, and the other is the server.
for victim in 1 2 1; do
    await has_both
    kill -9 "$(mounts | sed -n ${victim}p)"
done
await has_both
await shows '100 % .* team/b'
is "$(measured volumes)" = 2
unpublish a
publish b source=hf://org/open
cached() { at one task ls | grep -q 'hf://org/open/model-1.bin'; }
churn() { at one get hf://org/large -o churn -j 1 2>>churn.log && rm -r churn; }
churn; churn; cached
echo >go; wait $reader

# The last pod takes the mount's processes and its hold with it.
unpublish b; unpublish b
await sh -c '! pgrep -x d7y'
is -z "$(ls /run/d7y/volumes)"
publish large source=hf://org/large complete=true
has_files large org/large
