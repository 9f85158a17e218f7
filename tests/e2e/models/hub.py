"""A model hub that answers as Hugging Face's does, with its storage, an S3 view of the same files, and STS.

usage: hub.py DIRECTORY HOST [BYTES PER SECOND AND CONNECTION]

DIRECTORY/ORG/NAME are the repositories. Files that end with .bin, .safetensors or .gguf are in Git LFS.
The hub is at port 8100. A file NAME.claims beside NAME holds the sha256 that the hub states for it.
The API redirects a model's name without an organisation, NAME or old-NAME, to org/NAME.
Repositories named gated* need a token from the file DIRECTORY/tokens.
Its storage, the buckets ORG and STS are at port 8101. The role NAMESPACE trusts that namespace's service accounts.
If ORG/NAME is a link to one of ORG/NAME-*, those are its commits, and the link is its branch.
DIRECTORY/keys, if it exists, has the S3 key ids instead of "store". Port 8101 is also an agent of EKS Pod Identity.
The bucket "public" needs no key. A file KEY.refused holds the S3 error code for KEY.
While DIRECTORY/fault exists, both ports answer with the status in it.
Until the Unix time in DIRECTORY/anonymous-reset, a GET of /resolve/ without a token gets 429.
The variable PAGE_ENTRIES sets the length of a listing's pages.
Each request is logged to DIRECTORY/requests as: hub|storage|s3|sts METHOD PATH STATUS BYTES
"""

import base64
import contextlib
import functools
import glob
import hashlib
import json
import os
import re
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote

PAGE_ENTRIES = int(os.environ.get("PAGE_ENTRIES", "4"))
# The portable builds of Python lack these constants of Linux.
SO_MAX_PACING_RATE = 47
TCP_NOTSENT_LOWAT = 25
ROLE_KEY, ROLE_SESSION = "ASIAROLE", "session-of-the-role"
MODIFIED = "Mon, 01 Jun 2026 10:00:00 GMT"


@functools.cache
def hashed(path, _changed):
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def sha256(path):
    claim = Path(f"{path}.claims")
    return claim.read_text().strip() if claim.exists() else hashed(path, path.stat().st_mtime_ns)


def until_reset() -> float:
    reset = TOP / "anonymous-reset"
    return int(reset.read_text()) - time.time() if reset.exists() else 0


def is_large(path):
    return path.suffix in (".bin", ".safetensors", ".gguf")


def entry(top, path):
    name = str(path.relative_to(top))
    if path.is_dir():
        return {"type": "directory", "oid": "0" * 40, "size": 0, "path": name}
    size, digest = path.stat().st_size, sha256(path)
    large = {"lfs": {"oid": digest, "size": size, "pointerSize": 134}, "xetHash": digest[::-1]}
    return {"type": "file", "oid": digest[:40], "size": size, "path": name, **(large if is_large(path) else {})}


class Origin(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_GET(self):
        path, _, query = re.sub("^http://[^/]+", "", self.path).partition("?")
        self.query = dict(parse_qsl(query, keep_blank_values=True))
        self.query.update(parse_qsl(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
        self.kind = "hub" if self.server.server_port == 8100 else "storage"
        if (TOP / "fault").exists():
            self.reply(int((TOP / "fault").read_text()), headers={"Retry-After": 300})
        elif self.kind == "hub":
            self.hub(unquote(path))
        elif "Action" in self.query:
            self.sts()
        elif path == "/v1/credentials":
            self.pod_identity()
        elif path.startswith("/stored/"):
            is_signed = self.query.get("Signature") == "good"
            self.file(TOP / unquote(path[8:]), {}) if is_signed else self.reply(403)
        else:
            self.bucket(*unquote(path[1:]).partition("/")[::2])

    do_HEAD = do_POST = do_GET

    def hub(self, path):
        if (short := re.fullmatch(r"/api/models/(?:old-)?([^/]+)", path)) and (TOP / "org" / short[1]).is_dir():
            return self.reply(307, headers={"Location": f"/api/models/org/{short[1]}"})
        found = re.fullmatch(r"(/api/models)?/([^/]+/[^/]+?)(?:/(revision|tree|resolve|xet-read-token)/([^/]+)/?(.*))?", path)
        _, name, verb, revision, rest = found.groups() if found else [None] * 5
        if not name or not (TOP / name).is_dir():
            return self.refuse(401 if name else 404, "RepoNotFound")
        if (TOP / name).is_symlink():
            commits = {hashlib.sha1(it.encode()).hexdigest(): it for it in glob.glob(f"{name}-*", root_dir=TOP)}
            name = commits.get(revision, str(Path(name).with_name((TOP / name).readlink().name)))
        top, commit = TOP / name, hashlib.sha1(name.encode()).hexdigest()
        token = self.headers.get("Authorization", "").removeprefix("Bearer ")
        is_gated = "/gated" in name or (TOP / f"{name}.gated").exists()
        if revision not in (None, "main", commit):
            self.refuse(404, "RevisionNotFound")
        elif verb in (None, "revision"):
            siblings = [{"rfilename": str(it.relative_to(top))} for it in top.rglob("*") if it.is_file()]
            self.json({"id": name, "sha": commit, "gated": is_gated and "auto", "siblings": siblings})
        elif verb == "tree":
            self.page(top, rest)
        elif verb == "resolve" and self.command == "GET" and not token and (seconds := until_reset()) > 0:
            self.reply(429, headers={"RateLimit": f'"resolvers";r=0;t={int(seconds)}'})
        elif is_gated and token not in (TOP / "tokens").read_text().split():
            self.refuse(401, "GatedRepo")
        elif verb == "xet-read-token":
            # There is no Xet server, so a client that uses this token fails.
            self.json({"casUrl": f"http://{HOST}:8101/xet", "accessToken": "x", "exp": int(time.time()) + 3600})
        elif not (top / rest).is_file():
            self.refuse(404, "EntryNotFound", {"X-Repo-Commit": commit})
        elif is_large(top / rest):
            linked = {"X-Linked-Etag": f'"{sha256(top / rest)}"', "X-Linked-Size": (top / rest).stat().st_size}
            place = f"http://{HOST}:8101/stored/{quote(f'{name}/{rest}')}?Expires={time.time_ns()}&Signature=good"
            self.reply(302, headers={"X-Repo-Commit": commit, "Location": place, **linked})
        elif "cached" not in self.query:
            self.reply(307, headers={"X-Repo-Commit": commit, "Location": f"{quote(path)}?cached=1"})
        else:
            self.file(top / rest, {"X-Repo-Commit": commit})

    def page(self, top, directory):
        if not (top / directory).is_dir():
            return self.refuse(404, "EntryNotFound")
        pattern = "**/*" if self.query.get("recursive", "").lower() == "true" else "*"
        paths, at = sorted((top / directory).glob(pattern)), int(self.query.get("cursor", 0))
        after = f"http://{HOST}:8100{self.path.partition('&cursor=')[0]}&cursor={at + PAGE_ENTRIES}"
        link = {"Link": f'<{after}>; rel="next"'} if at + PAGE_ENTRIES < len(paths) else {}
        self.json([entry(top, path) for path in paths[at : at + PAGE_ENTRIES]], link)

    def sts(self):
        self.kind = "sts"
        claims = json.loads(base64.urlsafe_b64decode(self.query["WebIdentityToken"].split(".")[1] + "=="))
        trusted = f"system:serviceaccount:{self.query['RoleArn'].rpartition('/')[2]}:"
        if "sts.amazonaws.com" not in claims["aud"] or not claims["sub"].startswith(trusted):
            return self.reply(403, b"<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>")
        end = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3600))
        keys = {"AccessKeyId": ROLE_KEY, "SecretAccessKey": "secret", "SessionToken": ROLE_SESSION, "Expiration": end}
        text = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
        for name in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
            text = f"<{name}>{text}</{name}>"
        self.reply(200, text.encode())

    def pod_identity(self) -> None:
        self.kind = "sts"
        claims = json.loads(base64.urlsafe_b64decode(self.headers["Authorization"].split(".")[1] + "=="))
        if "pods.eks.amazonaws.com" not in claims["aud"]:
            return self.reply(400)
        end = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3600))
        self.json({"AccessKeyId": ROLE_KEY, "SecretAccessKey": "secret", "Token": ROLE_SESSION, "Expiration": end})

    def bucket(self, bucket, key):
        self.kind = "s3"
        login = self.query.get("X-Amz-Credential") or self.headers.get("Authorization", "").partition("Credential=")[2]
        session = self.query.get("X-Amz-Security-Token") or self.headers.get("X-Amz-Security-Token")
        keys = (TOP / "keys").read_text().split() if (TOP / "keys").exists() else ["store"]
        is_known = (login.partition("/")[0], session) in [*((key, None) for key in keys), (ROLE_KEY, ROLE_SESSION)]
        if not is_known and (login or bucket != "public"):
            self.reply(403, b"<Error><Code>InvalidAccessKeyId</Code></Error>")
        elif (refusal := TOP / bucket / f"{key}.refused").exists():
            self.reply(403, f"<Error><Code>{refusal.read_text().strip()}</Code></Error>".encode())
        elif (TOP / bucket / key).is_file():
            self.file(TOP / bucket / key, {})
        elif key:
            self.reply(404, b"<Error><Code>NoSuchKey</Code></Error>")
        else:
            paths = {str(it.relative_to(TOP / bucket)): it for it in sorted((TOP / bucket).rglob("*")) if it.is_file()}
            contents = "".join(
                f"<Contents><Key>{name}</Key><LastModified>2026-06-01T10:00:00.000Z</LastModified>"
                f'<ETag>"{sha256(path)[:40]}"</ETag><Size>{path.stat().st_size}</Size></Contents>'
                for name, path in paths.items()
                if name.startswith(self.query.get("prefix", ""))
            )
            self.reply(200, f"<ListBucketResult><IsTruncated>false</IsTruncated>{contents}</ListBucketResult>".encode())

    def file(self, path, headers):
        size, part = path.stat().st_size, re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", ""))
        first, end = (int(part[1]), min(int(part[2] or size) + 1, size)) if part else (0, size)
        if part and first >= size:
            return self.reply(416, headers={"Content-Range": f"bytes */{size}"})
        headers = {**headers, "ETag": f'"{sha256(path)[:40]}"', "Last-Modified": MODIFIED, "Accept-Ranges": "bytes"}
        if part:
            headers["Content-Range"] = f"bytes {first}-{end - 1}/{size}"
        self.head(206 if part else 200, end - first, headers)
        with path.open("rb") as file:
            file.seek(first)
            with contextlib.suppress(OSError):
                if self.command == "GET" and end > first:
                    self.connection.sendfile(file, first, end - first)
            self.note(206 if part else 200, file.tell() - first)

    def refuse(self, status, code, headers=None):
        self.reply(status, headers={"X-Error-Code": code, **(headers or {})})

    def json(self, value, headers=None):
        self.reply(200, json.dumps(value).encode(), {"Content-Type": "application/json", **(headers or {})})

    def reply(self, status, body=b"", headers=None):
        self.note(status, 0)
        self.head(status, len(body), headers or {})
        self.wfile.write(body if self.command != "HEAD" else b"")

    def head(self, status, length, headers):
        self.send_response(status)
        for name, value in {"Content-Length": length, **headers}.items():
            self.send_header(name, value)
        self.end_headers()

    def note(self, status, sent):
        with (TOP / "requests").open("a") as log:
            print(self.kind, self.command, self.path.partition("?")[0], status, sent, file=log)


class Server(ThreadingHTTPServer):
    request_queue_size = 1024

    def handle_error(self, *arguments):
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(*arguments)


if __name__ == "__main__":
    TOP, HOST = Path(sys.argv[1]), sys.argv[2]
    for port in (8101, 8100):
        server = Server((HOST, port), Origin)
        # What waits in the buffer of a cancelled response counts as sent, and would hide a second copy.
        server.socket.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, 128 << 10)
        for rate in sys.argv[3:]:
            server.socket.setsockopt(socket.SOL_SOCKET, SO_MAX_PACING_RATE, int(rate))
        threading.Thread(target=server.serve_forever).start()
