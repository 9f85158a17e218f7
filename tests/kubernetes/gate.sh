#!/bin/bash
# The rollout gate against a real control plane, whose Nodes have no kubelets. D7Y_SEED=N generates other Nodes, pods and faults.
# No controller may taint those Nodes for their silence. Managed clusters have the admission plugin that tolerates a GPU's taint.
export NODES='' CONTROLLERS=daemonset,serviceaccount,endpoint,endpointslice
export API_FLAGS='--enable-admission-plugins=ExtendedResourceToleration --disable-admission-plugins=TaintNodesByCondition --feature-gates=DRAExtendedResource=true'
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
export PATH=$BIN:$PATH PYTHONDONTWRITEBYTECODE=1
trap '[ $? = 0 ] || tail -n 5 log/d7y-* >&2' EXIT

kubectl create namespace d7y >/dev/null
helm template d7y "$HERE/../../deploy/helm" -n d7y --kube-version 1.34.0 -s templates/rbac.yaml -s templates/manager.yaml | kubectl create -f - >/dev/null
python3 "$HERE/gate/main.py" "$@"
