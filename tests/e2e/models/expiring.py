"""Hugging Face, ModelScope and S3 in front of the files in www/. A signed URL expires after it has sent 3,000,000 bytes.

The response that reaches this limit breaks off, so a client needs a new URL for the rest. Each request adds a line to origin.log.
"""

import hashlib
import itertools
import json
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

LIFETIME_BYTES = 3_000_000
used: Counter[str] = Counter()
signatures = itertools.count()


def digest(file: Path) -> str:
    return hashlib.sha256(file.read_bytes()).hexdigest()


class Origin(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        path, _, text = self.path.partition("?")
        query = dict(parse_qsl(text))
        service = path.split("/")[1]
        file = Path("www") / query.get("FilePath", path.rpartition("/")[2])
        signature = query.get("Signature") or query.get("X-Amz-Signature")
        if service == "ms" and self.headers["Cookie"] != "m_session_id=ms_good":
            self.reply(403, b"", {})
        elif path.endswith("/repo/files"):
            files = [{"Path": one.name, "Size": one.stat().st_size, "Sha256": digest(one)} for one in Path("www").iterdir()]
            self.reply(200, json.dumps({"Data": {"Files": files}}).encode(), {})
        elif not file.is_file():
            self.reply(404, b"", {})
        elif service in ("hub", "ms", "redirect"):
            about = {"X-Repo-Commit": "0a", "X-Linked-Etag": f'"{digest(file)}"', "X-Linked-Size": str(file.stat().st_size)}
            self.reply(302, b"", {"Location": f"/storage/{file.name}?Expires=1&Signature={next(signatures)}", **about})
        elif signature and used[signature] >= LIFETIME_BYTES:
            # S3 answers 400 when the session that signed the URL has ended.
            self.reply(400 if service == "bucket" else 403, b"", {})
        else:
            self.send_file(file, signature)

    def do_HEAD(self) -> None:
        self.do_GET()

    def send_file(self, file: Path, signature: str | None) -> None:
        status, body, headers = 200, file.read_bytes(), {"ETag": '"1"', "X-Linked-Etag": f'"{digest(file)}"'}
        if "Range" in self.headers:
            first, _, last = self.headers["Range"].removeprefix("bytes=").partition("-")
            part = body[int(first) : int(last or len(body)) + 1]
            headers["Content-Range"] = f"bytes {first}-{int(first) + len(part) - 1}/{len(body)}"
            status, body = 206, part
        sent = len(body)
        if signature and self.command == "GET":
            sent = max(0, min(sent, LIFETIME_BYTES - used[signature]))
            used[signature] += sent
        self.reply(status, body[:sent], {**headers, "Content-Length": str(len(body))})
        if sent < len(body):
            # A signature of S3 changes once a second, and no real URL expires in the second in which it was signed.
            time.sleep(1.1)

    def reply(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        sent = body if self.command == "GET" else b""
        with open("origin.log", "a") as log:
            print(self.path.partition("?")[0], status, len(sent), file=log)
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(sent)


ThreadingHTTPServer(("127.0.0.1", 8100), Origin).serve_forever()
