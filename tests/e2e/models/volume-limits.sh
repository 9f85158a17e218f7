# shellcheck shell=bash
# The limits of volumes on a host without systemd. tests/kubernetes/models.sh covers the scopes.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
. "$HERE/driver.sh"
repository org/open 1 100000
start_hub
HUB_ENDPOINT=$HUB_URL peer seed; HUB_ENDPOINT=$HUB_URL peer one
start_driver

# A mount does not inherit the snapshotter's OOM score. The test raises it, because a lower one needs CAP_SYS_RESOURCE.
echo 500 >"/proc/${PID[snapshotter]}/oom_score_adj"
publish a source=hf://org/open
is "$(pgrep -cx d7y)" = 2
for id in $(pgrep -x d7y); do
    is "$(cat "/proc/$id/oom_score_adj")" = 0
    grep -qE "^Max data size +$((1 << 30)) " "/proc/$id/limits"
done

# A mount that is killed while it lists its files names the limit.
kill -STOP "$HUB_PID"
refused 'lack of memory: a volume may use 1 GiB' publish killed source=hf://org/other &
listing() { pgrep -f "d7y mount .*/pods/killed/mount$"; }
await listing
kill -9 "$(listing)"
wait $!
kill -CONT "$HUB_PID"

long=$(printf '%03000d' 0)
for attribute in "source=hf://org/$long" "$long=1"; do
    refused 'grpc-message' publish none source=hf://org/open "$attribute"
    is "$(size said)" -lt 1200
done

# Copies of the first volume's record fill its namespace.
record=$(echo /run/d7y/volumes/*)
for copy in {1..127}; do cp "$record" "$record$copy"; done
refused 'namespace has 128 model volumes' publish b source=hf://org/open
publish a source=hf://org/open
publish b source=hf://org/open csi.storage.k8s.io/pod.namespace=other
