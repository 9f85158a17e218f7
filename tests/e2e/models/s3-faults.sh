# The S3 gateway while processes are killed, objects change and stores refuse. Nothing acknowledged is lost, and no read is a mixture.
. "$(dirname "$0")/lab.sh"
# It takes 15 s to start; what does not need it comes first.
store & store=$!
BYTES=48000001
random old $BYTES; random new $BYTES; random part 5242880; random small 1000

# s3 one|two|store PATH [OPTION OF CURL]... It tries nothing twice, and signs a query as it is written: sort it.
s3() {
    local key=writer port=${PORT[$1]:-}01
    [ "$1" != store ] || key=store port=8333
    curl -sS --fail-with-body --aws-sigv4 aws:amz:us-east-1:s3 -u $key:$key-secret-0123456 -H x-amz-content-sha256:UNSIGNED-PAYLOAD \
        "http://127.0.0.1:$port/$2" "${@:3}"
}
has() { s3 "$1" "$2" | cmp - "$3"; }
fails() { ! "$@"; }
# hold NODE PATH FILE: an upload that has sent all but its last byte. `release FILE` sends that, and ends as the upload does.
declare -A UPLOAD
hold() {
    rm -f "$3".{held,go}
    { head -c -1 "$3"; touch "$3.held"; await test -e "$3.go"; tail -c 1 "$3" || :; } |
        { s3 "$1" "$2" -T - -H Transfer-Encoding: -H "Content-Length: $(size "$3")" >>curl.log 2>&1 || exit; } &
    UPLOAD[$3]=$!
    await test -e "$3.held"
}
release() { touch "$1.go" && wait "${UPLOAD[$1]}"; }
# reading PATH: a download into `got` that has begun, and that the seed holds back.
reading() {
    rm -f got
    { s3 one "$1" -o got 2>>curl.log || exit; } & reader=$!
    await test -s got
}
begin_parts() { s3 one "$1?uploads=" -X POST | grep -oP '<UploadId>\K[^<]+'; }

# A store that quotes credentials in its errors, as Amazon's does.
python - 2>quoting.log <<'END' &
from http.server import BaseHTTPRequestHandler, HTTPServer

class Store(BaseHTTPRequestHandler):
    def do_GET(self):
        status, tag = self.path.split("/")[-2:]
        self.send_response(int(status))
        self.end_headers()
        self.wfile.write(f"<Error><{tag}>{self.headers}</{tag}></Error>".encode())

    do_DELETE = do_GET

HTTPServer(("127.0.0.1", 8000), Store).serve_forever()
END
quoting=$!
await curl -s $HTTP/200/Ready
AWS_ACCESS_KEY_ID=hidden-id AWS_SECRET_ACCESS_KEY=hidden-secret AWS_SESSION_TOKEN=hidden-token peer two \
    "s3: {listen: 127.0.0.1:4301, stores: [{buckets: [models], endpoint: '$HTTP'}]," \
    "  keys: [{accessKeyId: writer, secretAccessKey: writer-secret-0123456, access: write, buckets: [models]}]}"
for error in 403/AWSAccessKeyId 403/CanonicalRequest 400/Token-0; do
    for method in GET DELETE; do refused 403 s3 two models/$error -X $method -i -o "answer-$method-${error#*/}"; done
done
is "$(grep -c '"[GD].* /models/' quoting.log)" = 6
kill $quoting; fails wait $quoting
refused 503 s3 two models/away -i -o answer-away
is -z "$(grep -rl hidden- answer-* two two.log || :)"
crash two

peer seed "$SLOW"; gateway one; gateway two 'revalidateAfter: 1h'

# What is refused without a store.
says() { fails "${@:2}" >said 2>&1 && grep -q "<Code>$1<" said; }
says InvalidArgument s3 one models/%FF
says InvalidArgument s3 one models/%2E%2E%2Fother/a
says KeyTooLongError s3 one "models/$(printf %01025d 0)"
for skew in -1hour +1hour; do
    time=$(date -ud $skew +%Y%m%dT%H%M%SZ)
    says RequestTimeTooSkewed curl --fail-with-body 127.0.0.1:4201/models/a -H "x-amz-date: $time" -H x-amz-content-sha256:0 \
        -H "Authorization: AWS4-HMAC-SHA256 Credential=writer/${time%T*}/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0"
done

wait $store
s3 one models -X PUT

# Two writers of one key, both under way: it has one whole object at each moment. Writes need no seed.
s3 one models/contended -T small
hold one models/contended old; hold two models/contended new
has store models/contended small
crash seed
release old; has store models/contended old
release new; crash two; has store models/contended new
start seed; start two

# Parts outlive the node that has acknowledged them, the one under way leaves nothing, and another node completes the upload.
id=$(begin_parts models/parts)
part() {
    s3 "$1" "models/parts?partNumber=$2&uploadId=$id" -T "$3" -w "<Part><PartNumber>$2</PartNumber><ETag>%header{etag}</ETag></Part>"
}
parts=$(part one 1 part)
hold one "models/parts?partNumber=2&uploadId=$id" old
crash one; crash seed; fails release old; start seed; start one
parts+=$(part one 10000 small)
is "$(s3 two "models/parts?uploadId=$id" | grep -oP '<PartNumber>\K\d+' | xargs)" = "1 10000"
s3 two "models/parts?uploadId=$id" -H Content-Type:text/xml -d "<CompleteMultipartUpload>$parts</CompleteMultipartUpload>" >/dev/null
crash two; start two
has store models/parts <(cat part small)

# An upload that is aborted while a part is under way leaves the object as it was.
id=$(begin_parts models/parts)
for number in 1 {1000..10000..1000}; do part two "$number" small >/dev/null; done
refused 400 part two 10001 small
hold one "models/parts?partNumber=9999&uploadId=$id" old
s3 two "models/parts?uploadId=$id" -X DELETE
refused 404 part two 2 small
crash one; fails release old; start one
is "$(s3 one 'models?uploads=' | grep -c '<Upload>' || :)" = 0
has store models/parts <(cat part small)

# An object is replaced during a read, and the seed has to ask for the rest anew: the read breaks off, with old bytes only.
s3 store models/replaced -T old
reading models/replaced
crash seed; s3 store models/replaced -T new; start seed
fails wait $reader
cmp -n "$(size got)" got old

# A read ends in an error with its node, and outlives the seed.
reading models/replaced
crash one; fails wait $reader; start one
cmp -n "$(size got)" got new
reading models/replaced
crash seed; kill -0 $reader; start seed; hurry seed
wait $reader; cmp got new

# To SeaweedFS these are one key. A node sees its own writes under each of the names.
for written in a/b a//b /a/b; do
    random small 1000
    s3 two models/$written -T small
    for name in a/b a//b /a/b; do has two models/$name small; done
done

# A client that sends its whole body before it reads gets the refusal, be it the gateway's or the store's, and no broken pipe.
as writer 4201
python - <<'END'
import http.client, boto3, botocore.config

s3 = boto3.client("s3", config=botocore.config.Config(signature_version="s3v4"))
for bucket, code in ("other", b"AccessDenied"), ("models", b"NoSuchUpload"):
    url = s3.generate_presigned_url("upload_part", {"Bucket": bucket, "Key": "a", "UploadId": "none", "PartNumber": 1})
    connection = http.client.HTTPConnection("127.0.0.1", 4201)
    connection.request("PUT", url.removeprefix(s3.meta.endpoint_url), bytes(48 << 20))
    answer = connection.getresponse().read()
    # A store that hangs up may break the gateway's own pipe before its answer is read.
    assert code in answer or (bucket == "models" and b"ServiceUnavailable" in answer), answer
END
