"""boto3 against the gateways of s3.sh. Where the store has the word, the gateway's answer has to be the store's own."""

import os
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError


def client(key, port, secret=None, **config):
    return boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{port}",
        aws_access_key_id=key,
        aws_secret_access_key=secret or f"{key}-secret-0123456",
        config=Config(retries={"total_max_attempts": 1}, **config),
    )


def ask(call, **given):
    """The answer with its body, or the code of the error."""
    try:
        answer = call(**{"Bucket": "models", **given})
    except ClientError as error:
        return error.response["Error"]["Code"]
    answer["ResponseMetadata"] = answer["ResponseMetadata"]["HTTPStatusCode"]
    return {**answer, "Body": answer["Body"].read()} if "Body" in answer else answer


def fetch(url, **request):
    try:
        return urllib.request.urlopen(urllib.request.Request(url, **request)).read()
    except urllib.error.HTTPError as error:
        return error.code


def same(found, expected):
    assert found == expected, f"{found!r:.900} is not {expected!r:.900}"


store, one, two, reader = client("store", 8333), client("writer", 4201), client("writer", 4301), client("reader", 4201)
body = os.urandom(300_000)

for key in ["a", "ü/%2e%2e/+ ?#&=", "/".join(["k" * 204] * 5)]:
    tag = ask(one.put_object, Key=key, Body=body, Metadata={"a": "b  c"}, ContentType="x/y")["ETag"]
    ranges = [{"Range": f"bytes={range}"} for range in ["5-9", "-3", "299999-400000", "300000-"]]
    for given in [{}, *ranges, {"IfMatch": tag}, {"IfMatch": '"x"'}, {"IfNoneMatch": tag}, {"ResponseContentType": "z/z"}]:
        for gateway in one, two:
            same(ask(gateway.get_object, Key=key, **given), ask(store.get_object, Key=key, **given))
    same(ask(two.head_object, Key=key), ask(store.head_object, Key=key))
    ask(one.copy_object, Key="copy", CopySource={"Bucket": "models", "Key": key})
    same(ask(one.get_object, Key="copy")["Body"], body)
    ask(one.delete_object, Key="copy")
    same(ask(one.get_object, Key="copy"), "NoSuchKey")
for listing in "list_objects", "list_objects_v2":
    same(*(ask(getattr(each, listing), Prefix="m/", Delimiter="/", MaxKeys=2) for each in (reader, store)))

store.create_bucket(Bucket="other")
store.put_object(Bucket="other", Key="a", Body=b"secret")
same([bucket["Name"] for bucket in reader.list_buckets()["Buckets"]], ["models"])
same(ask(one.get_object, Bucket="other", Key="a"), "AccessDenied")
same(ask(one.get_object, Key="../other/a"), "InvalidArgument")
same(ask(one.copy_object, Key="b", CopySource="other/a"), "AccessDenied")
same(ask(one.delete_objects, Delete={"Objects": [{"Key": "../other/a"}]}), "InvalidArgument")
same(ask(reader.delete_object, Key="a"), "AccessDenied")
same(ask(client("store", 4201).get_object, Key="a"), "InvalidAccessKeyId")
same(ask(client("reader", 4201, "wrong").get_object, Key="a"), "SignatureDoesNotMatch")
same(ask(one.put_object, Key="a", Body=b"x", ContentMD5="1B2M2Y8AsgTpgAmY7PhCfg=="), "BadDigest")

# A body that is changed on its way.
forger = client("writer", 4201)
forger.meta.events.register("before-send", lambda request, **_: setattr(request, "body", bytes(len(body))))
same(ask(forger.put_object, Key="a", Body=body), "XAmzContentSHA256Mismatch")

for version in "s3", "s3v4":
    signer = client("writer", 4201, signature_version=version)
    url = lambda call, key, lasts=600: signer.generate_presigned_url(call, {"Bucket": "models", "Key": key}, lasts)
    same(fetch(url("get_object", "a")), body)
    same(fetch(url("get_object", "a").replace("/a?", "/b?")), 403)
    same(fetch(url("get_object", "a") + "&tagging"), 403)
    assert fetch(url("get_object", "a", -9)) in (400, 403)
    same(fetch(url("put_object", "b"), method="PUT", headers={"x-amz-copy-source": "models/a"}), 403)
    same(fetch(url("put_object", "b") + "&x-amz-copy-source=models/a", method="PUT"), 403)
with open("put.url", "w") as file:
    file.write(url("put_object", "presigned"))

upload = {"Key": "parts", "UploadId": ask(one.create_multipart_upload, Key="parts")["UploadId"]}
for number, gateway in (1, one), (10_000, two):
    ask(gateway.upload_part, PartNumber=number, Body=body, **upload)["ETag"]
ask(one.abort_multipart_upload, **upload)
assert "Uploads" not in ask(store.list_multipart_uploads)

# Each sees its own writes; the one that asks every time sees the other's too.
for content in b"1", b"2":
    ask(two.put_object, Key="a", Body=content)
    same([ask(gateway.get_object, Key="a")["Body"] for gateway in (one, two)], [content] * 2)
ask(two.delete_objects, Delete={"Objects": [{"Key": "a"}]})
same(ask(two.get_object, Key="a"), "NoSuchKey")


def write_and_read(number):
    """Two writers of one key: a read may fail, and is never a mixture."""
    gateway = (one, two)[number % 2]
    ask(gateway.put_object, Key="contended", Body=bytes([number]) * 300_000)["ETag"]
    try:
        read = gateway.get_object(Bucket="models", Key="contended")["Body"].read()
    except Exception:
        return False
    same(read, read[:1] * 300_000)
    return True


assert any(list(ThreadPoolExecutor(2).map(write_and_read, range(20))))
ask(two.put_object, Key="preheated", Body=body)
