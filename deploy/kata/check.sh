#!/usr/bin/env bash
# Checks d7y under an installed Kata runtime. Run it as root on a node with KVM; docs/how-to/kata.md explains the results.
#
#   check.sh [--kill] RUNTIME IMAGE
#
# RUNTIME is a runtime_type such as io.containerd.kata-qemu.v2, or the path of a shim. vm.runtimes must list it by the same text.
# IMAGE is a full reference such as docker.io/library/python:3.13. It must have a shell, find, stat, sort and sha256sum.
# --kill also kills d7y-snapshotter through systemd while the guest reads. Reads of other containers on the node then wait for its restart.
#
# Environment: CONTAINERD_ADDRESS, CONTAINERD_NAMESPACE (default d7y-kata-check), KATA_CONFIG (the runtime's configuration.toml),
# D7Y_METRICS (default 127.0.0.1:4004), PULL (the pull command; ctr 1.x does not pull lazily, so use 'nerdctl --snapshotter d7y pull').
# shellcheck disable=SC2317 # The functions are called through `check` and `trap`.
set -euo pipefail

usage() { sed -n '2,11s/^# \?//p' "$0"; }
refuse() { echo "check.sh: $*" >&2; exit 2; }

kill_snapshotter=false operands=()
for argument; do
  case $argument in
    --kill) kill_snapshotter=true ;;
    -h | --help) usage; exit 0 ;;
    -*) refuse "unknown option $argument; see --help" ;;
    *) operands+=("$argument") ;;
  esac
done
if [ ${#operands[@]} -ne 2 ]; then usage >&2; exit 2; fi
runtime=${operands[0]} image=${operands[1]} metrics=${D7Y_METRICS:-127.0.0.1:4004} failed=0
export CONTAINERD_NAMESPACE=${CONTAINERD_NAMESPACE:-d7y-kata-check}
work=$(mktemp -d)

clean_up() {
  for container in "check-$$-probe" "check-$$-guest" "check-$$-host"; do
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

# For a failure that makes the later checks meaningless.
stop() { echo "FAILED  $*"; exit 1; }

# Saves the snapshotter's metrics under the name $1.
scrape() {
  curl --silent --fail --max-time 5 --noproxy '*' --output "$work/$1" "http://$metrics/metrics" &&
    grep -q '^d7y_snapshotter_' "$work/$1"
}

# The sum of all series in the scrape $1 whose line begins with $2.
metric() { awk -v name="d7y_snapshotter_$2" 'index($1, name) == 1 {sum += $2} END {print sum + 0}' "$work/$1"; }

# The label values of the counter $1 that grew while the guest started.
grown() {
  awk -F '"' -v name="d7y_snapshotter_$1{" 'index($0, name) != 1 {next}
    NR == FNR {old[$2] = substr($3, 2) + 0; next} substr($3, 2) + 0 > old[$2] + 0 {print $2}' "$work/before" "$work/started" | paste -s -d ' '
}

# A lazy layer is an EROFS or FUSE mount, and an unpacked one is a plain directory. The probe has no task, so it gets the host's mounts.
image_is_lazy() {
  local types
  ctr containers create --snapshotter d7y "$image" "check-$$-probe" sh || stop "containerd cannot create a container of $image"
  types=$(ctr snapshots --snapshotter d7y mounts / "check-$$-probe" | grep -o 'lowerdir=[^, ]*' | cut -d = -f 2- | tr : '\n' |
    xargs -r stat --file-system --format %t)
  ctr containers delete "check-$$-probe"
  grep -q -x -e e0f5e1e2 -e 65735546 <<<"$types"
}

snapshotter_pid() { systemctl show --property MainPID --value d7y-snapshotter 2>/dev/null | grep -x '[1-9][0-9]*'; }

# The guest sorts its checksums, so it prints the first one after it has read every file.
guest_is_reading() { kill -0 "$guest" 2>/dev/null && ! grep -q '^sum ' "$work/guest"; }

# Sets was_killed, and was_reading if the guest was still reading afterwards.
kill_during_reads() {
  guest_is_reading || return 0
  systemctl kill --signal=SIGKILL d7y-snapshotter || stop "systemctl could not kill d7y-snapshotter"
  was_killed=true
  if guest_is_reading; then was_reading=true; fi
}

# containerd reconnects some time after the snapshotter is back.
has_restarted() {
  local pid deadline=$((SECONDS + 30))
  until pid=$(snapshotter_pid) && [ "$pid" != "$old_pid" ] && scrape restarted &&
    ctr snapshots --snapshotter d7y ls >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || return 1
    sleep 0.2
  done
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

scrape before || refuse "no metrics of d7y-snapshotter at $metrics; start it, or set D7Y_METRICS to its metrics.listen"
if $kill_snapshotter; then
  old_pid=$(snapshotter_pid) || refuse "--kill needs d7y-snapshotter to run as a systemd service; run without --kill"
fi
${PULL:-ctr images pull --snapshotter d7y} "$image" >/dev/null ||
  refuse "failed to pull $image; IMAGE must be a full reference with registry and tag, such as docker.io/library/python:3.13"
image_is_lazy || stop "the image is not lazy: containerd unpacked it. Run 'ctr -n $CONTAINERD_NAMESPACE images rm --sync $image'," \
  "remove it from other namespaces too, and try again. With containerd 1.x, set PULL (see --help)."
echo "ok      the image is lazy"

scrape before || stop "the snapshotter no longer answers at $metrics"
run=(ctr run --rm --snapshotter d7y --fifo-dir "$work")
"${run[@]}" --runtime "$runtime" ${KATA_CONFIG:+--runtime-config-path "$KATA_CONFIG"} \
  "$image" "check-$$-guest" sh -c "$report" >"$work/guest" </dev/null &
guest=$!
until [ -s "$work/guest" ] || ! kill -0 "$guest" 2>/dev/null; do sleep 0.05; done
grep -q '^boot' "$work/guest" || stop "the container did not start under $runtime; see the error above, and run 'd7y doctor'"
scrape started || stop "the snapshotter no longer answers at $metrics"
form=$(grown vm_containers_total) fallback=$(grown vm_fallbacks_total)
case $form in
  '') stop "the snapshotter gave the container no form for a virtual machine; $runtime must contain 'kata' or be in vm.runtimes" ;;
  *' '*) stop "other Kata containers started at the same time, so the form is unknown; try again" ;;
esac
was_killed=false was_reading=false
if $kill_snapshotter; then kill_during_reads; fi
echo "ok      the container got \`rootfs: ${form,}\`"
if [ -n "$fallback" ]; then
  check "the container fell back from its configured disk: $fallback (see Fallbacks in docs/how-to/kata.md)" false
elif [[ $form = Share && $runtime = /* ]]; then
  echo "info    a shim's path gets a disk only if vm.runtimes lists that path; pass the runtime_type to check its entry"
fi
if $was_reading; then
  echo "ok      the snapshotter was killed while the guest read"
elif $kill_snapshotter; then
  check "the guest had read all files before the kill; use a larger image that the node does not have yet" false
fi
if $was_killed; then
  has_restarted || stop "the snapshotter did not restart within 30 s; run 'systemctl status d7y-snapshotter'"
  echo "ok      the snapshotter restarted"
fi
check "the container exits with 0" wait "$guest"

scrape ended || stop "the snapshotter no longer answers at $metrics"
miss='reads_total{result="Miss"}'
waited=$(($(metric ended "$miss") - $(metric before "$miss")))
# A restart resets the counter.
if $was_killed; then waited=$((waited + $(metric started "$miss"))); fi
if [ "$waited" -gt 0 ]; then
  echo "info    $waited reads waited for missing data"
else
  echo "info    0 reads waited for missing data, so lazy reads are not proven; use a larger image that the node does not have yet"
fi

"${run[@]}" "$image" "check-$$-host" sh -c "$report" >"$work/host" </dev/null ||
  stop "the container for the comparison failed under runc; see the error above"
boot=$(lines guest boot) own=$(cat /proc/sys/kernel/random/boot_id)
check "the container runs in a virtual machine" [ "${boot:-$own}" != "$own" ]
check "all $(lines host sum | wc -l) files equal those under runc" files_are_equal
check "different files have different inode numbers" inodes_are_distinct
check "the root file system is writable" [ "$(lines guest written)" = yes ]
exit "$failed"
