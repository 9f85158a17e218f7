# shellcheck shell=bash
# Steps for pods with a model volume, from the hub of tests/e2e/models/hub.py.
HUB_HOST=192.0.2.1
# shellcheck source=../e2e/models/hub.sh
source "$HERE/../e2e/models/hub.sh"

# model_pod NAME VOLUME COMMAND [FIELDS OF THE SPEC]: creates a restricted pod with the volume at /model.
model_pod() {
    kubectl create -f - >/dev/null <<END
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1}}
spec:
  ${4:-}
  terminationGracePeriodSeconds: 0
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: server
      image: registry.test/${IMAGE:-busybox}:1
      command: [sh, -c, '$3']
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: model, mountPath: /model}]
  volumes: [{name: model, $2}]
END
}

# from ATTRIBUTES [SECRET]: prints a model volume.
from() { echo "csi: {driver: d7y.io, volumeAttributes: {$1}${2:+, nodePublishSecretRef: {name: $2\}}}"; }

await_driver() { await has d7y.io kubectl get csinode "$1" -o 'jsonpath={.spec.drivers[*].name}'; }

# has_model POD ORG/NAME
has_model() {
    local expected
    expected=$(cat "repos/$2"/{*.bin,config.json} | sha256sum)
    await has "^${expected%% *} " kubectl exec "$1" -- sh -c 'cat /model/*.bin /model/config.json | sha256sum'
}

pod_events() { kubectl get events --field-selector "involvedObject.name=$1" -o 'custom-columns=:reason,:message'; }

mounts() { cluster on n1 grep -c ' fuse.d7y ' /proc/mounts || true; }
processes() { cluster on n1 pgrep -fc 'd7y mount --volume' || true; }
# has_volumes MOUNTS PROCESSES: n1 has this many of each.
has_volumes() { is "$(mounts) $(processes)" = "$1 $2"; }
