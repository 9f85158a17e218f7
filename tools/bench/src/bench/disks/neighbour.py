"""Appends 4 KiB to the file LOG ten times a second, until the file STOP exists. Prints the milliseconds of each fsync."""

import os
import sys
import time

log: int = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
while not os.path.exists(sys.argv[2]):
    os.write(log, bytes(4096))
    began: float = time.monotonic()
    os.fsync(log)
    print((time.monotonic() - began) * 1000, flush=True)
    time.sleep(0.1)
