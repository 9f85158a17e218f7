"""Runs a command while a network share with a quota is mounted.

usage: unshare -rm python3 share.py DIRECTORY QUOTA COMMAND...

The share is a FUSE file system in memory. Like NFS, it has no O_TMPFILE and accepts every write. When a descriptor is closed, it cuts
a changed file to QUOTA bytes, and returns EDQUOT from that one close.
"""

import ctypes
import errno
import os
import stat
import struct
import subprocess
import sys
import threading

DIRECTORY, QUOTA, COMMAND = sys.argv[1], int(sys.argv[2]), sys.argv[3:]
LOOKUP, FORGET, GETATTR, SETATTR, MKDIR, UNLINK, RMDIR, RENAME = 1, 2, 3, 4, 9, 10, 11, 12
OPEN, READ, WRITE, RELEASE, FSYNC, FLUSH, INIT = 14, 15, 16, 18, 20, 25, 26
OPENDIR, READDIR, RELEASEDIR, CREATE, INTERRUPT, BATCH_FORGET = 27, 28, 29, 35, 36, 42
BIG_WRITES, SETS_SIZE, OPENED = 32, 8, bytes(16)
NODES = [None]


class Node:
    def __init__(self, mode):
        self.number, self.mode, self.data, self.children, self.is_changed = len(NODES), mode, bytearray(), {}, False
        NODES.append(self)

    def attributes(self):
        return struct.pack("2Q44x2I20x", self.number, len(self.data), self.mode, 1)

    def entry(self):
        return struct.pack("Q32x", self.number) + self.attributes()

    def resize(self, size):
        self.data = self.data[:size].ljust(size, b"\0")

    def add(self, name, mode):
        self.children[name] = Node(mode)
        return self.children[name].entry()


def answer(operation, node, body):
    """Returns the reply's body, or an error number."""

    def name(at=0, which=0):
        return body[at:].split(b"\0")[which]

    if operation == INIT:
        return struct.pack("4I4xI40x", 7, 31, 1 << 17, BIG_WRITES, 1 << 17)
    if operation == LOOKUP:
        return node.children[name()].entry() if name() in node.children else errno.ENOENT
    if operation in (GETATTR, SETATTR):
        if operation == SETATTR and body[0] & SETS_SIZE:
            node.resize(*struct.unpack_from("Q", body, 16))
        return bytes(16) + node.attributes()
    if operation == MKDIR:
        return node.add(name(8), stat.S_IFDIR | 0o777)
    if operation == CREATE:
        return node.add(name(16), stat.S_IFREG | 0o666) + OPENED
    if operation in (UNLINK, RMDIR):
        if node.children[name()].children:
            return errno.ENOTEMPTY
        del node.children[name()]
        return b""
    if operation == RENAME:
        NODES[struct.unpack_from("Q", body)[0]].children[name(8, 1)] = node.children.pop(name(8))
        return b""
    if operation in (OPEN, OPENDIR):
        return OPENED
    if operation in (READ, WRITE, READDIR):
        return transfer(operation, node, body)
    if operation in (FLUSH, FSYNC):
        is_over, node.is_changed = node.is_changed and len(node.data) > QUOTA, False
        if is_over:
            node.resize(QUOTA)
        return errno.EDQUOT if is_over else b""
    return b"" if operation in (RELEASE, RELEASEDIR) else errno.ENOSYS


def transfer(operation, node, body):
    offset, size = struct.unpack_from("QI", body, 8)
    if operation == READ:
        return bytes(node.data[offset : offset + size])
    if operation == WRITE:
        if offset > len(node.data):
            node.resize(offset)
        node.data[offset : offset + size], node.is_changed = body[40 : 40 + size], True
        return struct.pack("I4x", size)
    return b"".join(
        struct.pack("2Q2I", child.number, after, len(name), child.mode >> 12) + name + bytes(-len(name) % 8)
        for after, (name, child) in list(enumerate(node.children.items(), 1))[offset:]
    )


def serve(device):
    while True:
        request = os.read(device, 1 << 20)
        operation, unique, number = struct.unpack_from("4xIQQ", request)
        if operation not in (FORGET, INTERRUPT, BATCH_FORGET):
            reply = answer(operation, NODES[number], request[40:])
            error, body = (reply, b"") if isinstance(reply, int) else (0, reply)
            os.write(device, struct.pack("IiQ", 16 + len(body), -error, unique) + body)


def main():
    Node(stat.S_IFDIR | 0o777)
    device = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
    if ctypes.CDLL(None, use_errno=True).mount(b"share", DIRECTORY.encode(), b"fuse", ctypes.c_ulong(0), options):
        raise OSError(ctypes.get_errno(), "cannot mount the share")
    threading.Thread(target=serve, args=[device], daemon=True).start()
    sys.exit(subprocess.run(COMMAND, check=False).returncode)


main()
