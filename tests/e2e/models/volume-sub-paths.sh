# shellcheck shell=bash
# The kubelet's bind of a subPath is removed once its volume has a new mount, so that the container's next start binds that one.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
. "$HERE/driver.sh"
repository org/m 1 100000
start_hub
SEEDS=' ' peer one
start_driver
# The driver finds the binds from the volume's path, so both are laid out as the kubelet does it.
volume=uid/volumes/kubernetes.io~csi/model bind=pods/uid/volume-subpaths/model/server/0
call() {
    publish $volume csi.storage.k8s.io/pod.name=server source=s3://org/m/ "endpoint=$STORE_URL" complete=true \
        +AWS_ACCESS_KEY_ID=store +AWS_SECRET_ACCESS_KEY=secret
}
is_bound() { grep -q " $HOME/$bind " /proc/self/mountinfo; }
start_container() { is_bound || mount --bind pods/$volume/mount/sub $bind; diff -r $bind repos/org/m/sub; }
kill_mount() {
    local ids
    mapfile -t ids < <(pgrep -f "^d7y mount .* $HOME/pods/$volume/mount$")
    kill -STOP "${ids[@]}"; kill -9 "${ids[@]}"
    await refused 'not connected' stat -f $bind
}
hub_has_request() { ss -Htn state established 'sport = :8101' | grep '^[1-9]'; }

# A bind of the current mount stays.
call; mkdir -p $bind; start_container
call; is_bound

# The hub is stopped, so that no check replaces the mount before the bind has failed.
kill -STOP "$HUB_PID"; kill_mount; kill -CONT "$HUB_PID"
call; start_container

# The driver dies after the new mount has taken the old one's place, and before it has noticed that.
crash snapshotter; kill_mount; start_driver
kill -STOP "$HUB_PID"
call 2>/dev/null &
await hub_has_request
kill -STOP "${PID[snapshotter]}"; kill -CONT "$HUB_PID"
await diff -r pods/$volume/mount repos/org/m
crash snapshotter; start_driver
call; start_container
