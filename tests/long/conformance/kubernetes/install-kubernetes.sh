# Installs into TOOLS/kubernetes what kubernetes.sh runs, unless it is there. It needs micromamba.
set -euo pipefail
[ -e "$TOOLS/kubernetes/bin/kube-apiserver" ] ||
    micromamba create --quiet --yes --channel conda-forge --prefix "$TOOLS/kubernetes" kubernetes-server kubernetes-client etcd
