# Hadoop's S3A, which Spark and Flink use too: written, renamed and removed through one node, and read through another.
. "$(dirname "$0")/../../../e2e/models/lab.sh"
random m/large 12000001; random 'm/sub/a+ü=1' 100001; touch m/empty
store; peer seed; gateway one; gateway two

# `hadoop fs`, with parts so small that the large file has three. A fault is not to be hidden by trying again.
fs() {
    java -XX:TieredStopAtLevel=1 -cp ".:$JUDGES/../hadoop/*" org.apache.hadoop.fs.FsShell -D hadoop.tmp.dir="$HOME/hadoop" \
        -D fs.s3a.endpoint="$AWS_ENDPOINT_URL" -D fs.s3a.endpoint.region=us-east-1 -D fs.s3a.path.style.access=true \
        -D fs.s3a.multipart.size=5M -D fs.s3a.multipart.threshold=5M -D fs.s3a.attempts.maximum=0 -D fs.s3a.retry.limit=0 \
        "$@" 2>>hadoop.log
}
echo '<configuration/>' >core-site.xml

as writer 4201
s5cmd --log error mb s3://models
fs -put m s3a://models/put
fs -mv s3a://models/put s3a://models/m

as reader 4301
diff <(fs -ls -R s3a://models/ | awk '/^-/ {print $NF, $5}' | sort) <(find m -type f -printf 's3a://models/%p %s\n' | sort)
fs -get s3a://models/m got; diff -r m got
as reader 4201
fs -cat s3a://models/m/large | cmp - m/large
is "$(received seed origin) $(received one origin) $(received two origin)" = "12100002 0 0"

as writer 4201
fs -rm -r s3a://models/m
as store 8333
is -z "$(aws s3 ls --recursive s3://models | grep -v '/$' || :)"
