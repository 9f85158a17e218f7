#!/bin/bash
# Runs node.sh in the emulated machine of machine.sh, without a network device.
#
#   run.sh amd64|arm64 PROGRAMS
#
# The script needs root, and writes only below target/guest. `cargo xtask dist-test` installs what it needs.
set -euo pipefail
[ $# = 2 ] || { sed -n '2,6s/^# \?//p' "$0" >&2 && exit 2; }
HERE=$(dirname "$(realpath "$0")")
ARCHITECTURE=$1 PROGRAMS=$(realpath "$2")
# This deadline, in seconds, only ends a guest that is stuck.
TIMEOUT=${TIMEOUT:-3600}
# shellcheck source=machine.sh
source "$HERE/machine.sh"

# The files of the image end before, at and after the borders of blocks, pages and chunks.
make_input() {
    local bytes
    rm -rf input input.disk
    mkdir -p input/{programs,base/bin,app/data}
    cp "$HERE/node.sh" input/
    cp "$PROGRAMS"/d7y{,-peer,-snapshotter,-scheduler,-manager} input/programs/
    cp busybox input/base/bin/
    for bytes in 0 1 4095 4096 4097 16383 16385 65535 65536 65537 300001 4194305; do head -c $bytes /dev/urandom >input/app/data/$bytes; done
    (cd input/app && sha256sum data/*) >input/base/sums
    export ARCHITECTURE
    python3 "$HERE/../../kubernetes/registry.py" image input/images/pause '["/bin/busybox","sleep","inf"]' input/base
    python3 "$HERE/../../kubernetes/registry.py" image input/images/app '[]' input/base input/app
    mkfs.ext4 -q -d input input.disk 2G >/dev/null
    rm -r input
}

prepare_machine
make_input
machine input.disk
setpriv --pdeathsig KILL timeout --foreground "$TIMEOUT" setpriv --pdeathsig KILL "${qemu[@]}" -smp 3 </dev/null | tee console
rm input.disk
grep -q '^The scenario has passed' console
