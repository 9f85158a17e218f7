# The gateways of two nodes in front of SeaweedFS, with the clients that people have.
. "$(dirname "$0")/lab.sh"
random m/large 70000001; random 'm/sub/a b+ü%.bin' 100001; touch m/empty
store; peer seed; gateway one; gateway two 'revalidateAfter: 1h, replicas: 1'

as writer 4201
# On one connection, so that the large file follows the empty one.
AWS_CONFIG_FILE=~/serial aws configure set s3.max_concurrent_requests 1
aws s3 mb s3://models; AWS_CONFIG_FILE=~/serial aws s3 sync --only-show-errors m s3://models/m
# Ten ranges at once, of an object that nobody has.
as reader 4301
aws s3 sync --only-show-errors s3://models/m by-aws
s5cmd cp 's3://models/m/*' by-s5cmd/
as reader 4201
rclone="rclone --config /dev/null --s3-provider Other --s3-env-auth --s3-endpoint $AWS_ENDPOINT_URL"
s3cmd="s3cmd --quiet --no-ssl --host ${AWS_ENDPOINT_URL#*//} --host-bucket="
$rclone copy :s3:models/m by-rclone
$s3cmd sync s3://models/m/ by-s3cmd/
as store 8333
at one mount s3://models/m/ by-mount
for copy in by-*; do diff -r m "$copy"; done
is "$(received seed origin) $(received one origin) $(received two origin)" = "70100002 0 0"
is -z "$(grep -rl secret-0123456 seed one two ./{seed,one,two}.log || :)"

as writer 4201
$rclone copy m/sub :s3:models/up/rclone; $s3cmd sync m/sub/ s3://models/up/s3cmd/; s5cmd cp m/sub/ s3://models/up/s5cmd/
as store 8333
s5cmd cp 's3://models/up/*' up/
for client in rclone s3cmd s5cmd; do diff -r m/sub up/$client; done

python "$HERE/s3.py"
await at seed task stat s3://models/preheated

# An upload that its peer does not outlive leaves nothing; one that was acknowledged is there.
url=$(<put.url)
curl -fsS -T m/sub/* "$url"
exec 4<>/dev/tcp/127.0.0.1/4201
printf 'PUT /%s HTTP/1.1\r\nHost: 127.0.0.1:4201\r\nContent-Length: 70000002\r\n\r\n' "${url#*//*/}" | cat - m/large >&4
crash one; start one
as reader 4201
s5cmd cat s3://models/presigned | cmp - m/sub/*

# Two of three seeds take a copy of what is written, for one read of the store.
(
    SEEDS=127.0.0.1:4400,127.0.0.1:4500,127.0.0.1:4600 PORT+=([seed2]=44 [seed3]=45 [seed4]=46 [three]=47)
    peer seed2; peer seed3; peer seed4; gateway three 'replicas: 2'
    # A new seed also asks those seeds for a file that have not answered it yet, and they keep a copy.
    for n in 2 3 4; do await grep 'all seed peers have answered' seed$n.log; done
    as writer 4701; s5cmd cp m/sub/* s3://models/replicated
    copies() { is "$(for n in 2 3 4; do echo $(($(received seed$n origin) > 0))$(($(received seed$n seed) > 100000)); done | sort | xargs)" = "$1"; }
    await copies "00 01 10"
)

# Without the store: an error that clients try again on, and within revalidateAfter what is here.
as reader 4301; aws s3 cp --only-show-errors s3://models/preheated before
crash store
aws s3 cp --only-show-errors s3://models/preheated after; cmp before after
as reader 4201
AWS_MAX_ATTEMPTS=1 refused "the object store did not respond" aws s3 ls s3://models
