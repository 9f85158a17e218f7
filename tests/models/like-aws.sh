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
refused 'region ap-south-1' at one get s3://elsewhere/a
