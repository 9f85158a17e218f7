# A cache directory of 2,000 kernels by `d7y cache pull`, beside tar over ssh: seconds in three turns, and bytes. It needs sshd.
. "$(dirname "$0")/../../../e2e/models/lab.sh"
registry; peer seed; peer one; peer two
# The user and the directories that sshd wants, within the lab only.
echo 'sshd:x:65533:65534::/run/sshd:/bin/false' | cat /etc/passwd - >passwd && mount --bind passwd /etc/passwd
mkdir -p /run/sshd var/empty && mount -t overlay lab -o lowerdir=var:/var /var
ssh-keygen -q -N '' -t ed25519 -f key
"$(PATH=$PATH:${JUDGES%/*}/ssh/bin which sshd)" -D -f /dev/null -h ~/key -o AuthorizedKeysFile=$HOME/key.pub -o StrictModes=no -E sshd.log &
remote() { ssh -F /dev/null -q -i key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null 127.0.0.1 "$@"; }
await remote true
by_ssh() { mkdir got && remote tar c -C ~/kernels . | tar x -C got; }
pull() { at "$1" cache pull got --key $REGISTRY/kernels:a 2>>pull.log; }
push() { at one cache push kernels --key $REGISTRY/kernels:a &>>push.log; }
moved() { awk '$1 == "lo:" {print $2}' /proc/net/dev; }
timed() {
    local began=$EPOCHREALTIME before=$(moved)
    "${@:2}"
    printf '%-36s %5.2f s %4d MB\n' "$1" "$(jq -n "$EPOCHREALTIME - $began")" $((($(moved) - before) / 1000000))
    diff -r got kernels; rm -r got
}
for _ in 1 2 3; do
    rm -rf kernels; mkdir kernels; head -c 200MB /dev/urandom | split -a 4 -b 100KB - kernels/; push
    timed "tar over ssh" by_ssh
    timed "first node (registry, seed, node)" pull one
    timed "next node" pull two
    random kernels/aazz 100KB; push
    timed "the same, one file changed" pull two
done
