"""Prints the owner of a file in an idmapped clone of its mount, as a runtime makes one for a pod with a user namespace.

usage: idmap.py MOUNT FILE
"""

import ctypes
import os
import struct
import sys
from pathlib import Path

OPEN_TREE, MOUNT_SETATTR = 428, 442
AT_FDCWD, AT_EMPTY_PATH, OPEN_TREE_CLONE, MOUNT_ATTR_IDMAP, CLONE_NEWUSER = -100, 0x1000, 1, 0x100000, 0x10000000
libc = ctypes.CDLL(None, use_errno=True)

child = os.fork()
if child == 0:
    libc.unshare(CLONE_NEWUSER)
    os.kill(os.getpid(), 19)
    os._exit(0)
os.waitpid(child, os.WUNTRACED)
for name in ("uid_map", "gid_map"):
    Path(f"/proc/{child}/{name}").write_text("0 100000 65536")
namespace = os.open(f"/proc/{child}/ns/user", os.O_RDONLY)
os.kill(child, 9)

tree = libc.syscall(OPEN_TREE, AT_FDCWD, sys.argv[1].encode(), OPEN_TREE_CLONE)
attributes = struct.pack("4Q", MOUNT_ATTR_IDMAP, 0, 0, namespace)
if libc.syscall(MOUNT_SETATTR, tree, b"", AT_EMPTY_PATH, attributes, ctypes.c_size_t(len(attributes))):
    sys.exit(os.strerror(ctypes.get_errno()))
file = os.open(sys.argv[2], os.O_RDONLY, dir_fd=tree)
os.read(file, 1)
print(os.fstat(file).st_uid)
