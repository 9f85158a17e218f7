"""Every kind of origin that a volume accepts, at port 8200. Its answers are too large or too many, or quote the request.

usage: excessive.py HOST

The word that follows `case-` in a request's URL selects the answer. Each file holds the letter x.
"""

import contextlib
import hashlib
import itertools
import json
import re
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

COMMIT, DIGEST = "0a" * 20, hashlib.sha256(b"x").hexdigest()
SERIAL = itertools.count()
# The entries of a page, the letters of a name, and whether another page follows.
SHAPES = {
    "pages": (0, 1, True),
    "fields": (1, 1, True),
    "entries": (20_000, 1, True),
    "names": (1000, 7000, True),
    "name": (1, 100_000, False),
    "path": (1, 2000, False),
    "files": (4097, 1, False),
    "urls": (2000, 1, False),
    "large": (500, 40, False),
}


class Origin(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.case = "".join(re.findall(r"case-([a-z]+)", self.path)[:1])
        self.count, self.letters, self.goes_on = SHAPES.get(self.case, (1, 1, False))
        self.padding = "a" * 2_000_000 if self.case == "fields" else ""
        path, _, query = self.path.partition("?")
        quoted = " ".join([*(self.headers.get(it, "") for it in ("Authorization", "Cookie", "X-Amz-Security-Token")), self.path])
        if self.case == "refusal":
            body = f"<Error><Code>ExpiredToken</Code><Token-0>{quoted}</Token-0></Error>"
            self.reply(400, body, {"X-Error-Message": f"{quoted} https://cdn.test/a?Signature=PRIVATE"})
        elif self.case == "quote":
            self.reply(200, json.dumps(quoted))
        elif self.case == "markup":
            self.reply(200, "<a b='" + "\1" * 8_000_000 + "'>")
        elif self.case in ("body", "error"):
            self.reply(200 if self.case == "body" else 403, "a" * 2**20, repeat=4096)
        elif "/revision/" in path:
            self.reply(200, json.dumps({"sha": "a" * 2**20 if self.case == "commit" else COMMIT}))
        elif "/tree/" in path:
            entries = [{"type": "file", "oid": COMMIT, "size": 1, "path": it, "more": self.more()} for it in self.names()]
            self.reply(200, json.dumps(entries), {"Link": f"<?cursor={next(SERIAL)}>; rel=next"} if self.goes_on else {})
        elif path.endswith("/repo/files"):
            entries = [{"Path": it, "Size": 1, "Sha256": DIGEST, "More": self.more()} for it in self.names()]
            self.reply(200, json.dumps({"Data": {"Files": entries}}))
        elif path.endswith("/repo") and self.case in ("url", "urls"):
            self.reply(302, "", {"Location": f"http://127.0.0.1:8200/stored?{'a' * (8000 if self.case == 'urls' else 9000)}"})
        elif "list-type" in query:
            self.bucket()
        elif "/manifests/" in path:
            blob = {"mediaType": "application/octet-stream", "digest": f"sha256:{DIGEST}", "size": 1}
            layers = [{**blob, "annotations": {"org.opencontainers.image.title": it}} for it in self.names()]
            self.reply(200, json.dumps({"schemaVersion": 2, "config": blob, "layers": layers}))
        elif path.endswith("/"):
            links = "".join(f"<a href={it}{'/' * self.goes_on}>" for it in self.names() or ["a"])
            self.reply(200, links + self.padding, {"Content-Type": "text/html"})
        else:
            self.reply(200, "x", {"ETag": f'"{"1" * (50_000 if self.case == "etag" else 1)}"', "X-Repo-Commit": COMMIT})

    do_HEAD = do_POST = do_GET

    def names(self):
        prefix = "a/" * 40 if self.case == "deep" else f"{next(SERIAL)}-" * self.goes_on
        return [f"{prefix}{number:0{self.letters}}" for number in range(self.count)]

    def more(self):
        return [{"": 0}] * 200_000 if self.case == "objects" else self.padding

    def bucket(self):
        fields = f'<LastModified>2026-06-01T10:00:00Z</LastModified><ETag>"1{self.padding}"</ETag><Size>1</Size>'
        page = "".join(f"<Contents><Key>{it}</Key>{fields}</Contents>" for it in self.names())
        page += "<NextContinuationToken>next</NextContinuationToken>" * self.goes_on
        self.reply(200, f"<ListBucketResult>{page}</ListBucketResult>")

    def reply(self, status, body, headers=None, repeat=1):
        self.send_response(status)
        for name, value in {"Content-Length": len(body) * repeat, **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()
        for _ in range(repeat if self.command != "HEAD" else 0):
            self.wfile.write(body.encode())


ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer((sys.argv[1], 8200), Origin).serve_forever()
