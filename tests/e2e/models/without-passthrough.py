"""without-passthrough.py COMMAND...: runs the command as if the kernel had no FUSE passthrough, like Linux before 6.9. Needs root.

A seccomp filter, which all descendants inherit, fails the ioctl that registers a backing file.
"""

import ctypes
import errno
import os
import struct
import sys

IOCTL = {"x86_64": 16, "aarch64": 29}[os.uname().machine]
FUSE_DEV_IOC_BACKING_OPEN = 0x4010E501
PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 22, 2
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
FAIL, ALLOW = 0x0005_0000, 0x7FFF_0000
# These are offsets in the kernel's seccomp_data.
CALL, SECOND_ARGUMENT = 0, 24
# Each has an operation, the instructions to skip if a comparison holds, those to skip otherwise, and an operand.
INSTRUCTIONS = [
    (LOAD, 0, 0, CALL),
    (JUMP_IF_EQUAL, 0, 3, IOCTL),
    (LOAD, 0, 0, SECOND_ARGUMENT),
    (JUMP_IF_EQUAL, 0, 1, FUSE_DEV_IOC_BACKING_OPEN),
    (RETURN, 0, 0, FAIL | errno.ENOTTY),
    (RETURN, 0, 0, ALLOW),
]

code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in INSTRUCTIONS))
program = struct.pack("HP", len(INSTRUCTIONS), ctypes.addressof(code))
if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_SECCOMP, ctypes.c_ulong(SECCOMP_MODE_FILTER), program):
    sys.exit(f"failed to install a seccomp filter: {os.strerror(ctypes.get_errno())}; run this as root")
os.execvp(sys.argv[1], sys.argv[1:])
