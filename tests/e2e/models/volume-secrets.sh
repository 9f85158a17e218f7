# shellcheck shell=bash
# A volume shows no credential in its Events, gets no private file by its digest, and reaches no port of the node.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
. "$HERE/driver.sh"
URL=http://127.0.0.1:8200
python3 "$HERE/excessive.py" 0.0.0.0 2>origin.log &
await curl -s $URL
start_hub
HUB_ENDPOINT=$HUB_URL peer seed; HUB_ENDPOINT=$HUB_URL peer one; start_driver

# hides WORDS ATTRIBUTE...: the volume fails with these words, and without its credential.
hides() { refused "$1" publish none "${@:2}" && is -z "$(grep PRIVATE said || true)"; }
keys=(+AWS_ACCESS_KEY_ID=id +AWS_SECRET_ACCESS_KEY=PRIVATE-key +AWS_SESSION_TOKEN=PRIVATE-session)
hides '400.*ExpiredToken' source=s3://case-refusal/ endpoint=$URL "${keys[@]}"
hides '400.*ExpiredToken' source=s3://case-refusal/ "+AWS_ENDPOINT_URL=http://me:PRIVATE@${URL#*//}" "${keys[@]}"
hides '400.*ExpiredToken' source=s3://bucket/ endpoint=$URL stsEndpoint=$URL/case-refusal roleArn=role \
    'csi.storage.k8s.io/serviceAccount.tokens={"sts.amazonaws.com": {"token": "e30.PRIVATE.e30"}}'
hides 400 source=hf://org/case-refusal endpoint=$URL +HF_TOKEN=hf_PRIVATE
hides 'not that of a model hub' source=hf://org/case-quote endpoint=$URL +HF_TOKEN=hf_PRIVATE
hides 'not that of a model hub' source=ms://org/case-quote endpoint=$URL +MODELSCOPE_API_TOKEN=ms-PRIVATE
hides 400 "source=http://me:PRIVATE@${URL#*//}/case-refusal/a?sig=PRIVATE#PRIVATE"

# Two repositories state the digest of a gated file without having it. A file of this size is also read in ranges.
repository org/gated 1 17000000
random 'repos/org/gated/sub/b ü.bin' 100000
publish owner source=hf://org/gated complete=true +HF_TOKEN=hf_good
for name in claim gated-claim; do
    repository org/$name 1 17000000
    sha256 repos/org/gated/model-1.bin >repos/org/$name/model-1.bin.claims
    refused 'origin does not confirm' publish $name source=hf://org/$name complete=true +HF_TOKEN=hf_other
    cmp -n 4096 pods/$name/mount/model-1.bin repos/org/$name/model-1.bin
    unpublish $name
done
# A repository that has the file shares the node's copy, also after a restart while the hub is down.
cp -r repos/org/gated repos/org/gated-copy
publish copy source=hf://org/gated-copy complete=true +HF_TOKEN=hf_good
is "$(sent_of gated-copy)" -lt 1000000
unpublish copy; unpublish owner
stop_hub; kill "${PID[one]}"; wait "${PID[one]}"; start one
for name in gated gated-copy; do
    publish $name "source=hf://$(pinned org/$name)" include='*.bin' complete=true +HF_TOKEN=hf_good
    cmp pods/$name/mount/model-1.bin repos/org/gated/model-1.bin
    cmp "pods/$name/mount/sub/b ü.bin" 'repos/org/gated/sub/b ü.bin'
done

# The kernel reaches the second address of a subnet from the first. All addresses here are in this script's network namespace.
ip link add near up type veth peer name far; ip link set far up
ip address add 192.0.2.1/24 dev near; ip address add 192.0.2.2/24 dev near; ip address add 2001:db8::1/64 dev near nodad
echo '192.0.2.2 node.test' >hosts; mount --bind hosts /etc/hosts
echo 1 | tee /proc/sys/net/ipv{4,6}/ip_nonlocal_bind >/dev/null
refuses_the_node() {
    for host in 192.0.2.2 192.0.2.1 node.test '[::ffff:192.0.2.2]' '[2001:db8::1]'; do
        refused 'address of this machine' publish none "source=http://$host:8200/file"
    done
}
refuses_the_node
# The origin also answers as a proxy, for any host.
crash snapshotter; HTTP_PROXY=$URL start_driver
refuses_the_node
for host in 192.0.2.3 '[2001:db8::3]'; do refused '400 Bad Request' publish none "source=http://$host/case-refusal"; done
for host in 10.9.0.3 '[fd09::3]'; do refused 'private address.*origin.registries' publish none "source=http://$host/case-refusal"; done
