# shellcheck shell=bash
# A volume keeps its version through a reboot, takes new credentials while it runs, and is repaired. Its pod can always go.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
. "$HERE/driver.sh"
for name in m-old m-new bucket; do repository org/$name 1 100000; done
repository org/rotated 40 400000; repository org/gated 20 400000
ln -s m-old repos/org/m
start_hub; start_agent
HUB_ENDPOINT=$HUB_URL peer seed "$SLOW"; HUB_ENDPOINT=$HUB_URL peer one
start_driver
has_files() { diff -r "pods/$1/mount" "repos/$2"; }
# The target is the last argument. The others name the volumes that were there before.
processes() { pgrep -f "^d7y mount .* $HOME/pods/$1/mount$"; }
kill_mount() { local ids; mapfile -t ids < <(processes "$1"); kill -STOP "${ids[@]}"; kill -9 "${ids[@]}"; }
in_bucket() { publish "$1" "source=s3://org/$1/" "endpoint=$STORE_URL" "+AWS_ACCESS_KEY_ID=$2" +AWS_SECRET_ACCESS_KEY=secret; }

# The old credentials are revoked before the new ones arrive. The readers wait for those, also when the server is replaced.
publish gated source=hf://org/gated +HF_TOKEN=hf_good; in_bucket rotated store
echo new >repos/keys; echo hf_new >repos/tokens
device=$(stat -c %d pods/{rotated,gated}/mount)
has_files rotated org/rotated & reader=$!
await grep '^rotated VolumeFailing .*403.*a corrected Secret' events
in_bucket rotated new; publish gated source=hf://org/gated +HF_TOKEN=hf_new
kill -9 "$(processes rotated | tail -n 1)"
hurry seed
wait $reader
has_files gated org/gated
is "$(stat -c %d pods/{rotated,gated}/mount)" = "$device"
is -z "$(grep -e --header events || true)"
# A Secret that has become invalid does not fail a volume that works.
publish gated source=hf://org/gated +token=hf_new
await grep '^gated VolumeFailing .*no valid HF_TOKEN' events
is "$(measured 'volume_failures_total{reason="Invalid"}')" = 1
unpublish rotated; unpublish gated

# The branch moves, and the object is overwritten.
publish first source=hf://org/m; in_bucket bucket new
commit=$(pinned org/m-old | cut -d@ -f2)
await grep "^first VolumeMounted .*commit $commit" events
d7y status --peer one.yaml --snapshotter snapshotter.yaml | grep "team/first .*commit $commit"
ln -sfn m-new repos/org/m; cp -a repos/org/bucket bucket; random repos/org/bucket/model-1.bin 100000
publish second source=hf://org/m
has_files second org/m-new

# A dead mount is replaced without a call. Until that succeeds, the volume fails and is not empty.
kill_mount first
await has_files first org/m-old
await grep '^first VolumeReplaced' events
umount --lazy pods/bucket/mount
refused 'files have changed.*recreate the pod' in_bucket bucket new
refused 'not connected' ls pods/bucket/mount

# After a reboot, no failure has a code that the kubelet takes as final.
crash snapshotter; umount --lazy pods/*/mount; rm -r /run/d7y/volumes
start_driver
refused 'grpc-status: 14' in_bucket bucket new
refused 'grpc-status: 14' publish first source=hf://org/m +token=invalid
publish first source=hf://org/m
has_files first org/m-old
cp -a bucket repos/org/; in_bucket bucket new
has_files bucket org/bucket
is -z "$(grep -r secret snapshots/volumes || true)"

# Without the snapshotter, the command stands in for its driver until it returns.
crash snapshotter
ln -s "$HOME/snapshotter.yaml" /etc/d7y/
d7y kubernetes volume-driver & stand_in=$!
await unpublish first
publish third source=hf://org/m
has_files third org/m-new
start_driver
wait $stand_in
for pod in second third bucket; do await unpublish $pod; done
await sh -c '! pgrep -x d7y'
is -z "$(find snapshots/volumes /run/d7y/volumes ./volume-*.sock ! -type d 2>/dev/null || true)"
