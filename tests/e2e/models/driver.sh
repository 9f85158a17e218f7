# shellcheck shell=bash
# Starts a snapshotter whose CSI driver uses the peer `one`, and the steps that a kubelet would take.
DRIVER=$HOME/kubelet/plugins_registry/d7y.io@csi.sock

start_driver() {
    if [ ! -e snapshotter.yaml ]; then
        # The driver reads the peer's usual configuration file.
        mkdir -p etc/{upper/d7y,work} kubelet/plugins_registry
        ln -s "$HOME/one.yaml" etc/upper/d7y/peer.yaml
        mount -t overlay etc -o "lowerdir=/etc,upperdir=$HOME/etc/upper,workdir=$HOME/etc/work" /etc
        echo "{rootDirectory: $HOME/snapshots, containerd: {socket: null}, peer: {socket: $HOME/one.sock},
            volumes: {kubeletDirectories: [/none, $HOME/kubelet], podIdentityAgent: 'http://localhost:8101/v1/credentials'}}" >snapshotter.yaml
    fi
    d7y-snapshotter --config snapshotter.yaml >>snapshotter.log 2>&1 &
    # shellcheck disable=SC2034 # lab.sh uses it.
    PID['snapshotter']=$!
    await python3 "$HERE/csi.py" "$DRIVER" unpublish /none/none
}

# publish POD [ATTRIBUTE=VALUE | +SECRET_KEY=VALUE]...: the volume is then at pods/POD/mount.
publish() {
    mkdir -p "pods/$1"
    python3 "$HERE/csi.py" "$DRIVER" publish "$HOME/pods/$1/mount" "csi.storage.k8s.io/pod."{namespace=team,"name=$1"} "${@:2}"
}

unpublish() { python3 "$HERE/csi.py" "$DRIVER" unpublish "$HOME/pods/$1/mount" && is ! -e "pods/$1/mount"; }

# measured SERIES: prints the value of d7y_snapshotter_SERIES.
measured() { curl -s 127.0.0.1:4004/metrics | awk -v name="d7y_snapshotter_$1" '$1 == name {print $2}'; }

# start_agent: the pods' Events are then in the file `events`.
start_agent() {
    python3 "$HERE/agent.py" 2>agent.log &
    await test -S /run/d7y-agent.sock
}
