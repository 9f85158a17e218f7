"""A network share with faults.

usage: unshare -rm python3 share.py DIRECTORY QUOTA COMMAND...

The share is a FUSE file system in memory. Like NFS, it has no O_TMPFILE and accepts every write. When a descriptor is closed, it cuts
a changed file to QUOTA bytes, and returns EDQUOT from that one close. destinations.py also makes it refuse or fail calls.
"""

import contextlib
import ctypes
import errno
import os
import stat
import struct
import subprocess
import sys
import threading
from dataclasses import dataclass, field

OPERATIONS = {
    1: "lookup",
    3: "getattr",
    4: "setattr",
    5: "readlink",
    6: "symlink",
    9: "mkdir",
    10: "unlink",
    11: "rmdir",
    12: "rename",
    13: "link",
    14: "open",
    15: "read",
    16: "write",
    18: "release",
    20: "flush",
    21: "setxattr",
    22: "getxattr",
    25: "flush",
    26: "init",
    27: "open",
    28: "readdir",
    29: "release",
    35: "create",
}
WITHOUT_REPLY = (2, 36, 42)
BIG_WRITES, SETS_MODE, SETS_OWNER, SETS_GROUP, SETS_SIZE, OPENED = 32, 1, 2, 4, 8, bytes(16)


@dataclass
class Faults:
    quota: int = sys.maxsize
    # Writes beyond this offset fail with ENOSPC.
    full_at: int = sys.maxsize
    # The error for every call with this name.
    refused: dict[str, int] = field(default_factory=dict)
    # The number of calls with this name that succeed before one fails with EIO.
    fails_after: dict[str, int] = field(default_factory=dict)

    def check(self, call: str) -> None:
        if call in self.fails_after:
            self.fails_after[call] -= 1
        if error := errno.EIO if self.fails_after.get(call) == -1 else self.refused.get(call):
            raise OSError(error, call)


class Node:
    def __init__(self, number: int, mode: int) -> None:
        self.number, self.mode, self.owner, self.links, self.is_changed = number, mode, 0, 1, False
        self.data = bytearray()
        self.children: dict[bytes, Node] = {}
        self.extended: dict[bytes, bytes] = {}

    def attributes(self) -> bytes:
        return struct.pack("2Q44x3I16x", self.number, len(self.data), self.mode, self.links, self.owner)

    def entry(self) -> bytes:
        return struct.pack("Q32x", self.number) + self.attributes()

    def resize(self, size: int) -> None:
        self.data = self.data[:size].ljust(size, b"\0")

    def remove(self, name: bytes) -> None:
        if self.children[name].children:
            raise OSError(errno.ENOTEMPTY, "rmdir")
        self.children.pop(name).links -= 1


class Share:
    def __init__(self, directory: str) -> None:
        self.faults = Faults()
        self.nodes = {1: Node(1, stat.S_IFDIR | 0o777)}
        self.device = os.open("/dev/fuse", os.O_RDWR)
        options = f"fd={self.device},rootmode=40000,user_id=0,group_id=0,default_permissions".encode()
        if ctypes.CDLL(None, use_errno=True).mount(b"share", directory.encode(), b"fuse", ctypes.c_ulong(0), options):
            raise OSError(ctypes.get_errno(), "cannot mount the share")
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        """Ends when the share is unmounted."""
        with contextlib.suppress(OSError):
            while request := os.read(self.device, 1 << 20):
                operation, unique, number = struct.unpack_from("4xIQQ", request)
                if operation in WITHOUT_REPLY:
                    continue
                try:
                    call = OPERATIONS.get(operation, "")
                    self.faults.check(call)
                    error, body = 0, self.answer(call, self.nodes.get(number, self.nodes[1]), request[40:])
                except OSError as refusal:
                    error, body = refusal.errno or errno.EIO, b""
                except KeyError:
                    error, body = errno.ENOENT, b""
                with contextlib.suppress(FileNotFoundError):
                    os.write(self.device, struct.pack("IiQ", 16 + len(body), -error, unique) + body)
        os.close(self.device)

    def answer(self, call: str, node: Node, body: bytes) -> bytes:
        if call == "init":
            return struct.pack("4I4xI40x", 7, 31, 1 << 17, BIG_WRITES, 1 << 17)
        if call in ("open", "release"):
            return OPENED if call == "open" else b""
        if call in ("read", "write", "readdir", "readlink", "flush"):
            return self.transfer(call, node, body)
        if call in ("getattr", "setattr", "getxattr", "setxattr"):
            return self.describe(call, node, body)
        return self.name(call, node, body)

    def name(self, call: str, parent: Node, body: bytes) -> bytes:
        names = body[{"mkdir": 8, "create": 16, "rename": 8, "link": 8}.get(call, 0) :].split(b"\0")
        if call in ("unlink", "rmdir"):
            parent.remove(names[0])
            return b""
        if call == "rename":
            to = self.nodes[struct.unpack_from("Q", body)[0]]
            if names[1] in to.children:
                to.remove(names[1])
            to.children[names[1]] = parent.children.pop(names[0])
            return b""
        if call == "link":
            parent.children[names[0]] = self.nodes[struct.unpack_from("Q", body)[0]]
            parent.children[names[0]].links += 1
        elif call == "symlink":
            self.add(parent, names[0], stat.S_IFLNK | 0o777).data += names[1]
        elif call == "mkdir":
            self.add(parent, names[0], stat.S_IFDIR | struct.unpack_from("I", body)[0])
        elif call == "create":
            return self.add(parent, names[0], struct.unpack_from("4xI", body)[0]).entry() + OPENED
        elif call != "lookup":
            raise OSError(errno.ENOSYS, call)
        return parent.children[names[0]].entry()

    def add(self, parent: Node, name: bytes, mode: int) -> Node:
        node = Node(len(self.nodes) + 1, mode)
        self.nodes[node.number] = parent.children[name] = node
        return node

    def describe(self, call: str, node: Node, body: bytes) -> bytes:
        if call in ("getxattr", "setxattr"):
            name, _, value = body[8:].partition(b"\0")
            if call == "setxattr":
                node.extended[name] = value
                return b""
            if name not in node.extended:
                raise OSError(errno.ENODATA, call)
            return node.extended[name] if any(body[:4]) else struct.pack("I4x", len(node.extended[name]))
        if call == "setattr":
            sets, size, mode, owner = struct.unpack_from("I12xQ44xI4xI", body)
            for part, bits in (("chmod", SETS_MODE), ("chown", SETS_OWNER | SETS_GROUP), ("truncate", SETS_SIZE)):
                if sets & bits:
                    self.faults.check(part)
            node.mode = mode if sets & SETS_MODE else node.mode
            node.owner = owner if sets & SETS_OWNER else node.owner
            if sets & SETS_SIZE:
                node.resize(size)
        return bytes(16) + node.attributes()

    def transfer(self, call: str, node: Node, body: bytes) -> bytes:
        if call == "readlink":
            return bytes(node.data)
        if call == "flush":
            is_over, node.is_changed = node.is_changed and len(node.data) > self.faults.quota, False
            if is_over:
                node.resize(self.faults.quota)
                raise OSError(errno.EDQUOT, call)
            return b""
        offset, size = struct.unpack_from("QI", body, 8)
        if call == "read":
            return bytes(node.data[offset : offset + size])
        if call == "write":
            if offset + size > self.faults.full_at:
                raise OSError(errno.ENOSPC, call)
            if offset > len(node.data):
                node.resize(offset)
            node.data[offset : offset + size], node.is_changed = body[40 : 40 + size], True
            return struct.pack("I4x", size)
        return b"".join(
            struct.pack("2Q2I", child.number, after, len(name), child.mode >> 12) + name + bytes(-len(name) % 8)
            for after, (name, child) in list(enumerate(node.children.items(), 1))[offset:]
        )


if __name__ == "__main__":
    Share(sys.argv[1]).faults.quota = int(sys.argv[2])
    sys.exit(subprocess.run(sys.argv[3:], check=False).returncode)
