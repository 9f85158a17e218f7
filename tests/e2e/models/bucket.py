"""An S3 bucket in eu-west-1 with keys that stores on a file system cannot hold. It checks the signatures of URLs."""

import hashlib
import hmac
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote, unquote
from xml.sax.saxutils import escape

KEYS = ["/lead", "lead", "dots/../out", "dots/in", "throttled/a", "keys/folder/", "keys/run//w", "keys/tab\there"]
KEYS += ["keys/a b+c&é", "keys/take #2%41?"]
PAGE_SIZE = 2
# Longer than the 5 s for which a request for credentials is retried.
THROTTLED_SECONDS = 6
first_listed: dict[str, float] = {}


def content(key: str) -> bytes:
    return b"" if key.endswith("/") else key.encode()


class Bucket(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        path, _, text = self.path.partition("?")
        query = dict(parse_qsl(text, keep_blank_values=True))
        bucket, _, key = unquote(path[1:]).partition("/")
        scope = query.get("X-Amz-Credential") or self.headers.get("Authorization", "")
        if bucket != "bucket" or "/eu-west-1/" not in scope:
            region = "eu-west-1" if bucket == "bucket" else "ap-south-1"
            self.reply(301, b"<Error><Code>PermanentRedirect</Code></Error>", {"x-amz-bucket-region": region})
        elif "X-Amz-Signature" in query and not self.is_signed(path, query):
            self.reply(403, b"", {})
        elif "list-type" in query:
            self.list_objects(query)
        elif key in KEYS:
            self.send_object(content(key))
        else:
            self.reply(404, b"", {})

    def do_HEAD(self) -> None:
        self.do_GET()

    def is_signed(self, path: str, query: dict[str, str]) -> bool:
        signature, scope = query.pop("X-Amz-Signature"), query["X-Amz-Credential"].partition("/")[2]
        pairs = "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted(query.items()))
        host = f"host:{self.headers['Host']}\n"
        request = "\n".join([self.command, quote(unquote(path)), pairs, host, "host", "UNSIGNED-PAYLOAD"])
        text = "\n".join(["AWS4-HMAC-SHA256", query["X-Amz-Date"], scope, hashlib.sha256(request.encode()).hexdigest()])
        key = b"AWS4store-secret-0123456"
        for part in [*scope.split("/"), text]:
            key = hmac.digest(key, part.encode(), "sha256")
        return key.hex() == signature

    def list_objects(self, query: dict[str, str]) -> None:
        prefix, now = query.get("prefix", ""), time.monotonic()
        if prefix == "throttled/" and now < first_listed.setdefault(prefix, now) + THROTTLED_SECONDS:
            self.reply(503, b"<Error><Code>SlowDown</Code></Error>", {})
            return
        if prefix == "overloaded/":
            self.reply(503, b"<Error><Code>SlowDown</Code></Error>", {"Retry-After": "3600"})
            return
        keys = sorted(key for key in KEYS if key.startswith(prefix))
        start = int(query.get("continuation-token", 0))
        end = start + PAGE_SIZE
        page = "".join(
            f"<Contents><Key>{escape(key, {chr(9): '&#x9;'})}</Key><Size>{len(content(key))}</Size>"
            '<ETag>"1"</ETag><LastModified>2020-01-01T00:00:00.000Z</LastModified></Contents>'
            for key in keys[start:end]
        )
        if end < len(keys):
            page += f"<IsTruncated>true</IsTruncated><NextContinuationToken>{end}</NextContinuationToken>"
        self.reply(200, f"<ListBucketResult>{page}</ListBucketResult>".encode(), {})

    def send_object(self, body: bytes) -> None:
        headers = {"ETag": '"1"', "Last-Modified": "Wed, 01 Jan 2020 00:00:00 GMT"}
        if "Range" not in self.headers:
            self.reply(200, body, headers)
            return
        first, _, last = self.headers["Range"].removeprefix("bytes=").partition("-")
        part = body[int(first) : int(last or len(body)) + 1]
        headers["Content-Range"] = f"bytes {first}-{int(first) + len(part) - 1}/{len(body)}"
        self.reply(206, part, headers)

    def reply(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", 8333), Bucket).serve_forever()
