#!/usr/bin/env bash
# Checks d7y under an installed Kata runtime. Run it as root on a node with KVM; docs/how-to/kata.md explains the results.
#
#   check.sh [--kill] RUNTIME IMAGE
#
# RUNTIME is a runtime_type such as io.containerd.kata-qemu.v2, or the path of a shim.
# IMAGE must have a shell, find, stat, sort and sha256sum. It is compared with the same image under runc.
# --kill also kills d7y-snapshotter with SIGKILL while the guest reads. Reads of other containers on the node then wait for its restart.
#
# Environment: CONTAINERD_ADDRESS, CONTAINERD_NAMESPACE (default d7y-kata-check), KATA_CONFIG (the runtime's configuration.toml),
# D7Y_METRICS (default 127.0.0.1:4004), PULL (the pull command; ctr 1.x does not pull lazily, so use 'nerdctl --snapshotter d7y pull').
# shellcheck disable=SC2317 # The functions are called through `check` and `trap`.
set -euo pipefail

kill_snapshotter=false
if [ "${1:-}" = --kill ]; then kill_snapshotter=true; shift; fi
if [ $# -ne 2 ]; then sed -n '2,11s/^# \?//p' "$0" >&2; exit 2; fi
runtime=$1 image=$2 metrics=${D7Y_METRICS:-127.0.0.1:4004} failed=0
export CONTAINERD_NAMESPACE=${CONTAINERD_NAMESPACE:-d7y-kata-check}
work=$(mktemp -d)

clean_up() {
  for container in "check-$$-guest" "check-$$-host"; do
    ctr tasks delete --force "$container" >/dev/null 2>&1 || true
    ctr containers delete "$container" >/dev/null 2>&1 || true
  done
  rm -rf "$work"
}
trap clean_up EXIT

check() {
  local what=$1; shift
  if "$@"; then echo "ok      $what"; else echo "FAILED  $what"; failed=1; fi
}

# The sum of all series whose line begins with $1.
metric() {
  curl --silent --show-error --fail --noproxy '*' "http://$metrics/metrics" |
    awk -v name="d7y_snapshotter_$1" 'index($1, name) == 1 {sum += $2} END {print sum + 0}'
}

# The lines of a container's output that have the tag $2.
lines() { sed -n "s/^$2 //p" "$work/$1"; }

# Two different contents under one inode number make a loader skip a library.
inodes_are_distinct() {
  lines guest sum | awk 'NR == FNR {sum[substr($0, 67)] = $1; next}
    {path = substr($0, length($1) + 2); if ($1 in seen && seen[$1] != sum[path]) bad = 1; seen[$1] = sum[path]; count++}
    END {exit bad || !count}' - <(lines guest inode)
}

files_are_equal() { [ -n "$(lines host sum)" ] && diff <(lines host sum) <(lines guest sum) | head -n 10; }

# shellcheck disable=SC2016 # The container's shell expands it.
report='echo "boot $(cat /proc/sys/kernel/random/boot_id)"
  find / -xdev -type f -exec sha256sum {} + | sort | while IFS= read -r line; do printf "sum %s\n" "$line"; done
  find / -xdev -type f -exec stat -c "inode %d:%i %n" {} +
  echo yes >/d7y-check && echo "written $(cat /d7y-check)"'

${PULL:-ctr images pull --snapshotter d7y} "$image" >/dev/null
given=$(metric vm_containers_total) fallbacks=$(metric vm_fallbacks_total) misses=$(metric 'reads_total{result="Miss"}')
run=(ctr run --rm --snapshotter d7y --fifo-dir "$work")
"${run[@]}" --runtime "$runtime" ${KATA_CONFIG:+--runtime-config-path "$KATA_CONFIG"} \
  "$image" "check-$$-guest" sh -c "$report" >"$work/guest" </dev/null &
guest=$!
until [ -s "$work/guest" ] || ! kill -0 "$guest" 2>/dev/null; do sleep 0.05; done
check "the image is lazy, and the snapshotter recognises the runtime" [ "$(metric vm_containers_total)" -gt "$given" ]
check "the container got its configured form" [ "$(metric vm_fallbacks_total)" -eq "$fallbacks" ]
if $kill_snapshotter; then
  check "the snapshotter is killed while the guest runs" kill -0 "$guest"
  systemctl kill --signal=SIGKILL d7y-snapshotter
fi
check "the container exits with 0" wait "$guest"
$kill_snapshotter || echo "info    $(($(metric 'reads_total{result="Miss"}') - misses)) reads waited for missing data"

"${run[@]}" "$image" "check-$$-host" sh -c "$report" >"$work/host" </dev/null
boot=$(lines guest boot) own=$(cat /proc/sys/kernel/random/boot_id)
check "the container runs in a virtual machine" [ "${boot:-$own}" != "$own" ]
check "all $(lines host sum | wc -l) files equal those under runc" files_are_equal
check "different files have different inode numbers" inodes_are_distinct
check "the root file system is writable" [ "$(lines guest written)" = yes ]
exit "$failed"
