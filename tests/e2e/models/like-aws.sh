# shellcheck shell=bash disable=SC1091
# `d7y get s3://` gives the same files as the AWS CLI, from a bucket in another region that throttles its listing.
. "$(dirname "$0")/lab.sh"
python "$HERE/bucket.py" 2>bucket.log &
await curl -s 127.0.0.1:8333
peer seed; peer one
as store 8333

aws s3 cp --only-show-errors --recursive s3://bucket/keys/ expected
at one get s3://bucket/keys/ -o got
diff -r expected got

mkdir single
at one get s3://bucket//lead -o single; is "$(cat single/lead)" = /lead
at one get 's3://bucket/keys/take #2%41?' -o single; cmp 'expected/take #2%41?' 'single/take #2%41?'
at one mount s3://bucket/keys/ mounted
diff -r expected mounted
refused 'below the output directory' at one get s3://bucket/dots/ -o dots
at one get s3://bucket/dots/ -o dots --exclude '*out'
at one get s3://bucket/throttled/ -o throttled; is -f throttled/a
refused SlowDown at one get s3://bucket/overloaded/ -o overloaded
refused 'region ap-south-1' at one get s3://elsewhere/a

# The gateway gives the same, although its store is configured for another region.
gateway two
as admin 4301
aws s3 cp --only-show-errors --recursive s3://bucket/keys/ by-gateway
diff -r expected by-gateway
for key in /lead lead 'keys/run//w' 'keys/a b+c&é' 'keys/take #2%41?'; do
    aws s3api get-object --bucket bucket --key "$key" object >/dev/null; is "$(cat object)" = "$key"
done
is "$(curl -s 127.0.0.1:4302/metrics | grep -cE 'proxied_requests_total.way="(swarm|hit)"')" -gt 0
refused 'with . or .. between slashes' aws s3api get-object --bucket bucket --key dots/../out object
refused 'a region that the store.s endpoint does not serve' aws s3api get-object --bucket elsewhere --key a object
grep -q 'elsewhere is in the region ap-south-1' two.log
