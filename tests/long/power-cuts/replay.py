"""What a disk held when its power was cut: writes recorded by dm-log-writes, replayed up to a flush.

The log's format: Documentation/admin-guide/device-mapper/log-writes.rst and drivers/md/dm-log-writes.c, integers little-endian.

usage: replay.py LOG                 how many flushes there are
       replay.py LOG IMAGE FLUSH     writes all up to that one into IMAGE
"""
import struct
import sys

MAGIC = 0x6A736677736872
FLUSH, FUA, DISCARD, MARK = 1, 2, 4, 8


def entries(log):
    """Yields flags, byte offset on the disk, and data."""
    magic, _, count, sector = struct.unpack("<QQQI", log.read(28))
    assert magic == MAGIC, "not a log of dm-log-writes"
    at = sector
    for _ in range(count):
        log.seek(at)
        where, sectors, flags, _ = struct.unpack("<QQQQ", log.read(32))
        at += sector
        data = b""
        if not flags & (DISCARD | MARK):
            log.seek(at)
            data = log.read(sectors * sector)
            at += len(data)
        yield flags, where * sector, data


def main(path, image=None, last=None):
    flushes = 0
    with open(path, "rb") as log, open(image or "/dev/null", "r+b") as disk:
        for flags, offset, data in entries(log):
            if image and data:
                disk.seek(offset)
                disk.write(data)
            flushes += bool(flags & (FLUSH | FUA))
            if last and flushes == int(last):
                break
    print(flushes)


main(*sys.argv[1:])
