"""A hub whose repositories each answer with their own `Behaviour`, as Hugging Face or one of its mirrors does."""

import gzip
import hashlib
import json
import random
import re
import threading
import time
from dataclasses import dataclass, fields
from typing import Literal, get_args
from urllib.parse import parse_qsl, quote, unquote

from hub import Origin, Server

HUB, CDN = "http://127.0.0.1:8100", "http://127.0.0.1:8101"
Headers = dict[str, object]


@dataclass(frozen=True)
class Behaviour:
    """The defaults are Hugging Face's. A small file is in Git, and a large one in Git LFS."""

    git: Literal["sha1", "sha256"] = "sha1"
    # The ETag that comes with a file's bytes. A CDN's own may have 64 hex digits and still be no sha256 of the file.
    etag: Literal["strong", "weak", "missing", "rewritten", "rewritten as 64 digits"] = "strong"
    # A chunked or compressed response has no length, and ignores Range.
    chunked: Literal["nothing", "small files", "all files"] = "nothing"
    gzip: Literal["never", "if accepted", "small files always"] = "never"
    small_redirect: Literal["relative", "absolute", "cdn", "none"] = "relative"
    # The X-Linked headers of that redirect.
    small_link: Literal["etag", "etag and size", "none"] = "etag"
    # A mirror that follows the redirect itself ("hidden") drops its X-Linked headers.
    large_redirect: Literal["cdn", "relative", "absolute", "none", "hidden"] = "cdn"
    signed_urls: Literal["valid", "expiring", "refused once", "always refused"] = "valid"
    lfs_batch: Literal["present", "absent"] = "present"
    damage: Literal["none", "flipped bit", "truncated"] = "none"

    @classmethod
    def draw(cls, rng: random.Random) -> "Behaviour":
        """Most hubs differ from the default in a few ways only, so that hf can read them and a finding shows its cause."""
        share = rng.choice((0.2, 0.4, 0.7))
        return cls(**{it.name: rng.choice(get_args(it.type)) for it in fields(cls) if rng.random() < share})

    def refuses_storage(self) -> bool:
        """True if the hub sends every reader of a large file to a URL that is refused."""
        return self.signed_urls == "always refused" and self.large_redirect not in ("none", "hidden")


def is_large(path: str) -> bool:
    return path.endswith(".safetensors")


class Repository:
    """`files` are the right contents, and `stored` are those that are sent."""

    def __init__(self, name: str, behaviour: Behaviour, files: dict[str, bytes]) -> None:
        self.name, self.behaviour, self.files, self.stored = name, behaviour, files, dict(files)
        self.commit = hashlib.new(behaviour.git, name.encode()).hexdigest()
        self.sha256 = {path: hashlib.sha256(body).hexdigest() for path, body in files.items()}
        self.requests: list[str] = []
        self.valid_from = 0
        self.first_download = threading.Lock()
        REPOSITORIES[name] = self

    def damage(self, path: str, kind: str, rng: random.Random) -> None:
        body, at = self.files[path], rng.randrange(len(self.files[path]))
        self.stored[path] = body[:at] if kind == "truncated" else body[:at] + bytes([body[at] ^ 1]) + body[at + 1 :]

    def expire_urls(self) -> None:
        """The test decides when time has passed, so a slow machine gives the same results."""
        if self.behaviour.signed_urls == "expiring":
            self.valid_from = time.monotonic_ns()

    def url(self, path: str, redirect: str) -> str:
        server = {"relative": "", "cdn": CDN}.get(redirect, HUB)
        query = f"?Expires={int(time.time()) + 3600}&Signature={time.monotonic_ns()}&Key-Pair-Id=k" if is_large(path) else ""
        return f"{server}/{self.name}/stored/{self.commit}/{quote(path)}{query}"

    def oid(self, path: str) -> str:
        blob = f"oid sha256:{self.sha256[path]}\n".encode() if is_large(path) else self.files[path]
        return hashlib.new(self.behaviour.git, b"blob %d\0%b" % (len(blob), blob)).hexdigest()

    def tag(self, path: str) -> str:
        return f'"{self.sha256[path] if is_large(path) else self.oid(path)}"'

    def entry(self, path: str) -> dict[str, object]:
        size = len(self.files[path])
        lfs = {"lfs": {"oid": self.sha256[path], "size": size, "pointerSize": 134}} if is_large(path) else {}
        return {"type": "file", "oid": self.oid(path), "size": size, "path": path, **lfs}


REPOSITORIES: dict[str, Repository] = {}


class VariedOrigin(Origin):
    def do_GET(self) -> None:
        route, _, query = self.path.partition("?")
        self.query, self.body = dict(parse_qsl(query)), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        found = re.fullmatch(r"(?:/api/models)?/(org/[\w-]+)(\.git/.*)?(?:/([\w-]+)/([^/]+)/?(.*))?", unquote(route))
        name, lfs, verb, revision, path = found.groups() if found else [None] * 5
        self.repository = repository = REPOSITORIES.get(name)
        if not repository:
            self.refuse(404, "RepoNotFound")
        elif revision not in (None, "main", repository.commit):
            self.refuse(404, "RevisionNotFound")
        elif lfs:
            self.batch()
        elif verb in (None, "revision"):
            siblings = [{"rfilename": it} for it in repository.files]
            self.document({"id": name, "sha": repository.commit, "private": False, "gated": False, "siblings": siblings})
        elif verb == "tree":
            self.document([repository.entry(it) for it in repository.files if not path or it.startswith(f"{path}/")])
        elif verb not in ("resolve", "stored") or path not in repository.files:
            self.refuse(404, "EntryNotFound", {"X-Repo-Commit": repository.commit})
        elif verb == "resolve":
            self.resolve(path)
        else:
            self.stored(path)

    do_HEAD = do_POST = do_GET

    def batch(self) -> None:
        repository, redirect = self.repository, self.repository.behaviour.large_redirect
        if repository.behaviour.lfs_batch == "absent":
            return self.reply(404)
        urls = {digest: repository.url(path, "cdn" if redirect == "cdn" else "absolute") for path, digest in repository.sha256.items()}
        self.document({"objects": [{**it, "actions": {"download": {"href": urls[it["oid"]]}}} for it in json.loads(self.body)["objects"]]})

    def resolve(self, path: str) -> None:
        repository, behaviour = self.repository, self.repository.behaviour
        if is_large(path):
            redirect, link = behaviour.large_redirect, "none" if behaviour.large_redirect == "hidden" else "etag and size"
        else:
            redirect, link = behaviour.small_redirect, "none" if behaviour.small_redirect == "none" else behaviour.small_link
        headers: Headers = {"X-Repo-Commit": repository.commit}
        if "etag" in link:
            headers["X-Linked-Etag"] = repository.tag(path)
        if "size" in link:
            headers["X-Linked-Size"] = len(repository.files[path])
        if redirect in ("none", "hidden"):
            return self.content(path, headers)
        self.reply(302 if is_large(path) else 307, headers={**headers, "Location": repository.url(path, redirect)})

    def stored(self, path: str) -> None:
        repository, signed_urls = self.repository, self.repository.behaviour.signed_urls
        if not is_large(path):
            return self.content(path, {"X-Repo-Commit": repository.commit} if self.server.server_port == 8100 else {})
        is_first = self.command == "GET" and repository.first_download.acquire(blocking=False)
        is_expired = int(self.query.get("Signature", -1)) < repository.valid_from
        if is_expired or signed_urls == "always refused" or (is_first and signed_urls == "refused once"):
            return self.reply(403, b"<Error><Code>AccessDenied</Code><Message>Request has expired</Message></Error>")
        if is_first:
            repository.expire_urls()
        # The connection breaks, so that the client comes back with its expired URL.
        self.content(path, {}, breaks=is_first and signed_urls == "expiring")

    def content(self, path: str, headers: Headers, breaks: bool = False) -> None:
        behaviour, body, tag = self.repository.behaviour, self.repository.stored[path], self.repository.tag(path)
        other = hashlib.sha256(tag.encode()).hexdigest()
        etags = {"strong": tag, "weak": f"W/{tag}", "rewritten": f'"{other[:8]}-{len(body):x}"', "rewritten as 64 digits": f'"{other}"'}
        if behaviour.etag != "missing":
            headers["ETag"] = etags[behaviour.etag]
        if not is_large(path) and (behaviour.gzip == "small files always" or self.compresses()):
            return self.stream(gzip.compress(body, 1, mtime=0), {**headers, "Content-Encoding": "gzip"})
        if behaviour.chunked == "all files" or (behaviour.chunked == "small files" and not is_large(path)):
            return self.stream(body, headers, breaks)
        size, part = len(body), re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", ""))
        if part:
            first, end = int(part[1]), min(int(part[2] or size) + 1, size)
            if first >= size:
                return self.reply(416, headers={"Content-Range": f"bytes */{size}"})
            body, headers["Content-Range"] = body[first:end], f"bytes {first}-{end - 1}/{size}"
        self.note(206 if part else 200, len(body))
        self.head(206 if part else 200, len(body), {**headers, "Accept-Ranges": "bytes"})
        self.send_body(body, breaks)

    def compresses(self) -> bool:
        return self.repository.behaviour.gzip != "never" and "gzip" in self.headers.get("Accept-Encoding", "")

    def document(self, value: object) -> None:
        if not self.compresses():
            return self.json(value)
        self.stream(gzip.compress(json.dumps(value).encode()), {"Content-Type": "application/json", "Content-Encoding": "gzip"})

    def stream(self, body: bytes, headers: Headers, breaks: bool = False) -> None:
        self.note(200, len(body))
        self.send_response(200)
        for name, value in {**headers, "Transfer-Encoding": "chunked"}.items():
            self.send_header(name, value)
        self.end_headers()
        chunks = [*(body[at : at + 50_000] for at in range(0, len(body), 50_000)), b""]
        self.send_body(b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks), breaks)

    def send_body(self, body: bytes, breaks: bool) -> None:
        self.close_connection |= breaks
        if self.command != "HEAD":
            self.wfile.write(body[: len(body) // 2] if breaks else body)

    def note(self, status: int, sent: int) -> None:
        if self.repository:
            path = self.path.partition("?")[0].replace(self.repository.commit, "COMMIT")
            self.repository.requests.append(f"{self.command} {path} {self.headers.get('Range', '-')} {status} {sent}")


def start() -> None:
    for port in (8100, 8101):
        threading.Thread(target=Server(("127.0.0.1", port), VariedOrigin).serve_forever, daemon=True).start()
