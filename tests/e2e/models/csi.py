"""Calls the CSI driver as the kubelet does, by curl. Prints the driver's message and exits with 1 if the call fails.

usage: csi.py SOCKET publish|unpublish TARGET [ATTRIBUTE=VALUE | +SECRET_KEY=VALUE]...
"""

import re
import struct
import subprocess
import sys
from urllib.parse import unquote


def field(number, value):
    """A field of the wire type LEN."""
    value = value.encode() if isinstance(value, str) else value
    head, rest = [number << 3 | 2], len(value)
    while rest > 127:
        head, rest = [*head, rest & 127 | 128], rest >> 7
    return bytes([*head, rest]) + value


socket, verb, target, *pairs = sys.argv[1:]
message = field(1, "volume") + field(2, target)
if verb == "publish":
    message = field(1, "volume") + field(4, target) + field(5, field(2, b""))
    for key, _, value in (pair.partition("=") for pair in pairs):
        message += field(7 if key.startswith("+") else 8, field(1, key.removeprefix("+")) + field(2, value))
command = ["curl", "-sS", "--http2-prior-knowledge", "--unix-socket", socket, "-H", "content-type: application/grpc"]
command += ["--data-binary", "@-", "-o", "/dev/null", "-D", "-", f"http://localhost/csi.v1.Node/Node{verb.title()}Volume"]
sent = struct.pack(">BI", 0, len(message)) + message
headers = subprocess.run(command, input=sent, stdout=subprocess.PIPE, check=False).stdout.decode()
if not re.search(r"^grpc-status: 0\s", headers, re.MULTILINE):
    sys.exit(unquote(headers))
