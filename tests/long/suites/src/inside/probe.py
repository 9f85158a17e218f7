"""Runs in a container. Reads one step per line, `UID CALL ARGUMENT...`, and answers each with one line of JSON.

The first line of output lists the calls with templates for their arguments. In a template, `|` separates alternatives,
PATH, FILE and DIR stand for existing names, and NEW for a name that may be free. #0 and #1 are descriptors that stay open.
"""

import contextlib
import ctypes
import errno
import fcntl
import hashlib
import json
import mmap
import os
import shutil
import socket
import stat
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

Call = Callable[..., object]
Target = str | int

OPEN = "FILE|FILE|FILE|#0|#1"
ANY = "PATH|PATH|FILE|DIR|#0|#1"
OFFSET = "0|0|1|4096|70000|1048570"
XATTR = "user.a|user.b|user.overlay.opaque|trusted.a|security.capability"
COPY = "/tmp/copy"
RESTIC = "restic --quiet --no-cache --repo /tmp/work"
PROGRAMS = {
    "tar": f"tar -c --xattrs --xattrs-include='*' --acls --sparse --one-file-system -C /data . | tar -xp --xattrs --acls -C {COPY}",
    "cp": f"cp -ax /data/. {COPY}",
    "cpio": f"cd /data && find . -xdev -depth -print0 | cpio --quiet -o0 -H newc | cpio --quiet -idm -D {COPY}",
    # Lists what has changed since the last run, by ctime and inode number. With this archive, tar reads no content.
    "incremental": "tar -cvf /dev/null --listed-incremental=/tmp/snapshot --no-check-device --one-file-system -C /data .",
    "rsync": f"rsync -aHAXSx /data/ {COPY}",
    "restic": f"{RESTIC} init >/dev/null && {RESTIC} backup --one-file-system /data && {RESTIC} restore latest --target {COPY}",
    "git": "git -C /repo status --short && git clone --quiet /repo /tmp/work && git -C /tmp/work fsck && git -C /repo gc --quiet",
    "du": "du -x --inodes -s /data; du -xal /data | cut -f2",
    "find": "find /data -xdev -printf '%p %y %n\\n'; for f in $(find /data -type f -links +1); do echo $f $(find /data -samefile $f | sort); done",
    "pjdfstest": "(/mnt/pjdfstest -c /etc/pjdfstest.toml -p /suite || true) | grep -E '^[a-z_]+::|^Summary'",
}
AT_FDCWD, AT_SYMLINK_NOFOLLOW, AT_SYMLINK_FOLLOW, AT_EMPTY_PATH = -100, 0x100, 0x400, 0x1000
STATX_ATIME, STATX_BASIC_STATS, STATX_BTIME, STATX_ATTR_IMMUTABLE = 0x20, 0x7FF, 0x800, 0x10
FS_IOC_GETFLAGS, FS_IOC_FIEMAP, FS_EXTENT_FL = 0x80086601, 0xC020660B, 0x80000

libc = ctypes.CDLL(None, use_errno=True)
calls: dict[str, Call] = {}
templates: list[str] = []
held: dict[str, int] = {}
mappings: dict[str, mmap.mmap] = {}
# The files that the current step reports.
files: dict[str, dict[str, Any] | None] = {}


def call(template: str | None, weight: int = 1) -> Callable[[Call], Call]:
    """Registers a call. Without a template it is never chosen at random."""

    def register(function: Call) -> Call:
        calls[function.__name__] = function
        templates.extend([] if template is None else [f"{function.__name__} {template}"] * weight)
        return function

    return register


def checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), "")
    return result


def attempt(function: Call, *arguments: object) -> str:
    try:
        result = function(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno or 0]
    return "ok" if result is None else str(result)


def digest(data: bytes) -> str:
    return f"{len(data)} bytes, md5 {hashlib.md5(data).hexdigest()[:12]}"


def resolve(name: str) -> Target:
    if name.startswith("#") and name not in held:
        raise OSError(errno.EBADF, "")
    return held.get(name, name)


@contextlib.contextmanager
def opened(name: str, flags: int = os.O_RDONLY) -> Iterator[int]:
    target = resolve(name)
    fd = os.dup(target) if isinstance(target, int) else os.open(target, flags | os.O_NONBLOCK, 0o666)
    try:
        yield fd
    finally:
        os.close(fd)


def moment(nanoseconds: int) -> str:
    """A directory that its layer does not list has the time of the pull on overlayfs, and 0 or a lower layer's time on d7y."""
    return "today" if nanoseconds == 0 or abs(time.time() - nanoseconds / 1e9) < 86400 else str(nanoseconds)


def observe(name: str) -> dict[str, Any] | None:
    """Reports a file. Its `facts` must be equal on both nodes, and its `rules` must hold wherever they hold on overlayfs.

    Values that also differ between the disks of plain nodes, such as a directory's size, are not facts.
    """
    try:
        target = resolve(name)
        follow = isinstance(target, int)
        s = os.stat(target, follow_symlinks=follow)
    except OSError:
        files[name] = None
        return None
    buffer = ctypes.create_string_buffer(256)
    at = (target, b"", AT_EMPTY_PATH) if isinstance(target, int) else (AT_FDCWD, target.encode(), AT_SYMLINK_NOFOLLOW)
    checked(libc.statx(*at, STATX_BASIC_STATS | STATX_BTIME, buffer))
    mask, _, attributes, links, uid, gid, mode, number, size = struct.unpack_from("IIQIIIHxxQQ", buffer)
    facts: dict[str, Any] = {
        "mode": stat.filemode(s.st_mode),
        "owner": f"{s.st_uid}:{s.st_gid}",
        "st_nlink": s.st_nlink,
        "st_rdev": s.st_rdev,
        "st_blksize": s.st_blksize,
        "mtime": moment(s.st_mtime_ns),
        "ctime": moment(s.st_ctime_ns),
        "stx_attributes": hex(attributes & ~STATX_ATTR_IMMUTABLE),
        "STATX_ATTR_IMMUTABLE": bool(attributes & STATX_ATTR_IMMUTABLE),
        "xattr names": attempt(lambda: sorted(os.listxattr(target, follow_symlinks=follow))),
    }
    with contextlib.suppress(OSError):
        facts |= {key: attempt(getxattr, name, key) for key in os.listxattr(target, follow_symlinks=follow)}
    if not stat.S_ISDIR(s.st_mode):
        facts["st_size"] = s.st_size
        # Whether a read sets the access time depends on the options of a plain node's disk.
        if moment(s.st_atime_ns) != "today":
            facts["atime"] = s.st_atime_ns
    rules = {
        "st_dev is that of the root": s.st_dev == os.stat("/").st_dev,
        "st_ino is not 0": s.st_ino != 0,
        "statx agrees with stat": (links, uid, gid, mode, number, size) == (s.st_nlink, s.st_uid, s.st_gid, s.st_mode, s.st_ino, s.st_size),
        "statx has the basic fields": (mask | STATX_ATIME) & STATX_BASIC_STATS == STATX_BASIC_STATS,
        "a birth time is absent or set": not mask & STATX_BTIME or s.st_mtime == 0 or struct.unpack_from("q", buffer, 80)[0] != 0,
    }
    if stat.S_ISDIR(s.st_mode):
        rules["mtime is not today"] = facts["mtime"] != "today"
        if facts["mtime"] == "today":
            del facts["mtime"]
    if stat.S_ISREG(s.st_mode):
        # Archivers take a file without blocks for one large hole.
        rules["a file with data has blocks"] = s.st_blocks > 0 or s.st_size == 0
    files[name] = {"number": s.st_ino, "kind": facts["mode"][0], "facts": {k: str(v) for k, v in facts.items()}, "rules": rules}
    return files[name]


def entries(fd: int) -> Iterator[tuple[str, int, int]]:
    """Yields name, d_ino and d_type. It takes one entry per call and seeks to the next, as seekdir does."""
    buffer, offset = ctypes.create_string_buffer(400), 0
    while os.lseek(fd, offset, os.SEEK_SET) >= 0 and checked(libc.getdents64(fd, buffer, len(buffer))):
        number, offset, _, kind = struct.unpack_from("QqHB", buffer)
        yield buffer.raw[19:].split(b"\0")[0].decode(), number, kind


@call("DIR|DIR|DIR|DIR|#0|#1|/many", 3)
def readdir(name: str) -> list[str]:
    with opened(name) as fd:
        found = sorted(entries(fd))
        rules = (observe(name) or {"rules": {}})["rules"]
        for entry, number, kind in found:
            with contextlib.suppress(OSError):
                s = os.stat(entry, dir_fd=fd, follow_symlinks=False)
                rules[f"d_ino is st_ino, for {entry}"] = number == s.st_ino
                rules[f"d_type is right, for {entry}"] = kind == s.st_mode >> 12
    return [entry for entry, _, _ in found]


@call(None)
def walk(name: str, extent: str = "all") -> None:
    file = observe(name)
    if file and file["kind"] == "d":
        for entry in readdir(name):  # type: ignore[attr-defined]
            if entry not in (".", ".."):
                walk(f"{name}/{entry}", extent)
    elif file and file["kind"] in "-l" and extent == "all":
        file["facts"]["content"] = attempt(read if file["kind"] == "-" else os.readlink, name)
    if name == "/data":
        for other in ["/", *held]:
            observe(other)


@call(None)
def run(program: str) -> str:
    for directory in (COPY, "/tmp/work"):
        shutil.rmtree(directory, ignore_errors=True)
    os.mkdir(COPY)
    environment = os.environ | {"RESTIC_PASSWORD": "test", "HOME": "/tmp", "NO_COLOR": "1"}
    done = subprocess.run(["bash", "-o", "pipefail", "-c", PROGRAMS[program]], env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    walk(COPY)
    return "\n".join([f"exit {done.returncode}", *sorted((done.stdout + done.stderr).decode(errors="replace").splitlines())])


@call(ANY, 3)
def lstat(name: str) -> None:
    os.stat(resolve(name), follow_symlinks=name in held)


@call("PATH 1|2|4|6", 2)
def access(name: str, mode: str) -> bool:
    return os.access(name, int(mode), effective_ids=True)


@call("PATH")
def statfs(name: str) -> object:
    found = os.statvfs(name)
    return found.f_namemax, found.f_bsize, found.f_flag, found.f_fsid == os.statvfs("/").f_fsid


@call(OPEN, 3)
def read(name: str) -> str:
    with opened(name) as fd:
        return digest(os.pread(fd, 8 << 20, 0))


@call(f"{OPEN} {OFFSET}", 2)
def write(name: str, offset: str) -> int:
    with opened(name, os.O_WRONLY) as fd:
        return os.pwrite(fd, b"written", int(offset))


@call("PATH|FILE|NEW RDONLY|WRONLY|RDWR CREAT|CREAT|CREAT+EXCL|TRUNC|APPEND|NOFOLLOW|NOATIME|DIRECTORY|NOFOLLOW+PATH|SYNC", 3)
def openat(name: str, mode: str, flags: str) -> None:
    with opened(name, sum(getattr(os, f"O_{flag}") for flag in [mode, *flags.split("+")])):
        pass


@call("#0|#1 FILE|FILE|DIR RDONLY|RDONLY|RDWR", 3)
def hold(handle: str, name: str, mode: str) -> None:
    with opened(name, getattr(os, f"O_{mode}")) as fd:
        if handle in held:
            os.close(held[handle])
        held[handle] = os.dup(fd)


@call("FILE")
def direct(name: str) -> str:
    with opened(name, os.O_DIRECT) as fd, mmap.mmap(-1, 8192) as buffer:
        return digest(buffer[: os.preadv(fd, [buffer], 0)])


@call(f"{OPEN} {OFFSET}")
def truncate(name: str, size: str) -> None:
    os.truncate(resolve(name), int(size))


@call(f"{OPEN} 0|1|3 {OFFSET}")
def fallocate(name: str, mode: str, offset: str) -> None:
    with opened(name, os.O_WRONLY) as fd:
        checked(libc.fallocate(fd, int(mode), ctypes.c_long(int(offset)), ctypes.c_long(8192)))


@call(ANY)
def fsync(name: str) -> None:
    with opened(name) as fd:
        os.fsync(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)


@call(OPEN)
def holes(name: str) -> str:
    """Copies the data between the holes. Where holes are depends on the disk."""
    with opened(name) as fd:
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            return "no regular file"
        data, end = bytearray(os.lseek(fd, 0, os.SEEK_END)), 0
        while (found := attempt(os.lseek, fd, end, os.SEEK_DATA)).isdigit():
            start, end = int(found), os.lseek(fd, int(found), os.SEEK_HOLE)
            data[start:end] = os.pread(fd, end - start, start)
        return f"{digest(bytes(data))}, then {found}"


@call("FILE")
def fiemap(name: str) -> None:
    with opened(name) as fd:
        fcntl.ioctl(fd, FS_IOC_FIEMAP, struct.pack("QQIIII", 0, 1 << 40, 0, 0, 0, 0))


@call("FILE|DIR")
def lsattr(name: str) -> int:
    with opened(name) as fd:
        return int(struct.unpack("I", fcntl.ioctl(fd, FS_IOC_GETFLAGS, bytes(8))[:4])[0]) & ~FS_EXTENT_FL


def transfer(name: str, move: Callable[[int, int], int]) -> str:
    with opened(name) as source, opened("/tmp", os.O_TMPFILE | os.O_RDWR) as target:
        return digest(os.pread(target, move(source, target), 0))


@call(f"{OPEN} {OFFSET}")
def copy_file_range(name: str, offset: str) -> str:
    return transfer(name, lambda source, target: os.copy_file_range(source, target, 200_000, int(offset)))


@call(f"{OPEN} {OFFSET}")
def sendfile(name: str, offset: str) -> str:
    return transfer(name, lambda source, target: os.sendfile(target, source, int(offset), 200_000))


@call(f"{OPEN} READ|COPY|WRITE", 3)
def mapping(name: str, mode: str) -> str:
    """The mapping of a descriptor that stays open is kept for `mapped`.

    A descriptor from before a copy-up maps the lower file, but reports the upper file's size. The kernel therefore
    reads and writes the mapping, which gives an error instead of SIGBUS beyond the lower file's end.
    """
    with opened(name, os.O_RDWR if mode == "WRITE" else os.O_RDONLY) as fd, open("/proc/self/maps") as maps:
        s, before = os.fstat(fd), set(maps)
        if not stat.S_ISREG(s.st_mode) or s.st_size == 0:
            return "nothing to map"
        memory = mmap.mmap(fd, 0, access=getattr(mmap, f"ACCESS_{mode}"))
        maps.seek(0)
        shown = [line.split()[3:5] for line in set(maps) - before if " /data" in line]
    if mode != "READ":
        with opened("/tmp", os.O_TMPFILE | os.O_RDWR) as source:
            os.write(source, b"m")
            os.preadv(source, [memoryview(memory)[-1:]], 0)
    if name in held:
        mappings[name] = memory
    if file := observe(name):
        file["rules"]["/proc/self/maps agrees with stat"] = [f"{os.major(s.st_dev):02x}:{os.minor(s.st_dev):02x}", str(s.st_ino)] in shown
    return content(memory)


def content(memory: mmap.mmap) -> str:
    return transfer("/", lambda _, target: os.write(target, memory))


@call("")
def mapped() -> list[str]:
    """The kernel reads the mappings, so that a truncated file gives an error instead of SIGBUS."""
    return [attempt(content, memory) for _, memory in sorted(mappings.items())]


@call(f"{OPEN} SH|EX|UN", 2)
def flock(name: str, kind: str) -> None:
    with opened(name) as fd:
        fcntl.flock(fd, getattr(fcntl, f"LOCK_{kind}") | fcntl.LOCK_NB)


@call(f"{OPEN} RDLCK|WRLCK|UNLCK", 2)
def lock(name: str, kind: str) -> None:
    with opened(name, os.O_RDWR if kind == "WRLCK" else os.O_RDONLY) as fd:
        fcntl.fcntl(fd, fcntl.F_OFD_SETLK, struct.pack("hhqqq", getattr(fcntl, f"F_{kind}"), 0, 0, 10, 0))


@call("FILE")
def lease(name: str) -> None:
    with opened(name) as fd:
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)


@call("PATH")
def file_handle(name: str) -> None:
    """AT_HANDLE_FID asks for the handle by which fanotify names a file."""
    handle = ctypes.create_string_buffer(struct.pack("I", 128), 136)
    checked(libc.name_to_handle_at(AT_FDCWD, name.encode(), handle, ctypes.byref(ctypes.c_int()), 0x200))


@call("FILE")
def execute(name: str) -> int:
    return subprocess.run([name], stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode


@call("FILE|FILE|PATH NEW", 4)
def link(old: str, new: str) -> None:
    os.link(old, new, follow_symlinks=False)


@call("DIR NEW")
def tmpfile(directory: str, new: str) -> None:
    with opened(directory, os.O_TMPFILE | os.O_RDWR) as fd:
        checked(libc.linkat(AT_FDCWD, f"/proc/self/fd/{fd}".encode(), AT_FDCWD, new.encode(), AT_SYMLINK_FOLLOW))


@call("FILE|PATH NEW|NEW|PATH replace|replace|noreplace|exchange", 5)
def rename(old: str, new: str, how: str) -> None:
    checked(libc.renameat2(AT_FDCWD, old.encode(), AT_FDCWD, new.encode(), ["replace", "noreplace", "exchange"].index(how)))


@call("PATH", 2)
def remove(name: str) -> None:
    (os.rmdir if stat.S_ISDIR(os.lstat(name).st_mode) else os.unlink)(name)


@call("NEW dir|dir|fifo|null|socket|symlink", 3)
def make(name: str, kind: str) -> None:
    if kind == "dir":
        os.mkdir(name)
    elif kind == "symlink":
        os.symlink("f0", name)
    elif kind == "socket":
        with socket.socket(socket.AF_UNIX) as server:
            server.bind(name)
    else:
        os.mknod(name, 0o666 | (stat.S_IFIFO if kind == "fifo" else stat.S_IFCHR), os.makedev(1, 3))


@call(f"{ANY} 600|644|755|777|2775|4755", 2)
def chmod(name: str, mode: str) -> None:
    os.chmod(resolve(name), int(mode, 8))


@call(f"{ANY} -1|0|1000 -1|1000|2000", 2)
def chown(name: str, uid: str, gid: str) -> None:
    os.chown(resolve(name), int(uid), int(gid), follow_symlinks=name in held)


@call(f"{ANY} now|1234567890123456789")
def utime(name: str, when: str) -> None:
    times: dict[str, Any] = {} if when == "now" else {"ns": (int(when), int(when))}
    os.utime(resolve(name), follow_symlinks=name in held, **times)


@call(f"{ANY} {XATTR}|other.a|system.posix_acl_access|system.posix_acl_default", 2)
def getxattr(name: str, key: str) -> str:
    return os.getxattr(resolve(name), key, follow_symlinks=name in held).hex()


@call(f"{ANY} user.a|user.b|trusted.a 0|1|2", 2)
def setxattr(name: str, key: str, flags: str) -> None:
    os.setxattr(resolve(name), key, b"new", int(flags), follow_symlinks=name in held)


@call(f"{ANY} {XATTR}", 2)
def removexattr(name: str, key: str) -> None:
    os.removexattr(resolve(name), key, follow_symlinks=name in held)


@call(f"{ANY} access|access|default 0|4|7|remove", 5)
def setfacl(name: str, kind: str, rights: str) -> None:
    """Gives user 1000 these rights. The tags are those of linux/posix_acl.h.

    If the call is refused, it must succeed after a copy-up, which also keeps the files of both nodes equal.
    """
    target, key = resolve(name), f"system.posix_acl_{kind}"

    def change() -> None:
        if rights == "remove":
            return os.removexattr(target, key)
        acl = [(1, 7, -1), (2, int(rights), 1000), (4, 5, -1), (16, 7, -1), (32, 5, -1)]
        return os.setxattr(target, key, struct.pack("I", 2) + b"".join(struct.pack("HHi", *entry) for entry in acl))

    try:
        change()
    except OSError as error:
        if error.errno == errno.ENOTSUP and (rights != "remove" or key in os.listxattr(target)):
            s = os.stat(target)
            os.utime(target, ns=(s.st_atime_ns, s.st_mtime_ns))
            if attempt(change) != "ok":
                raise OSError(errno.ENOTRECOVERABLE, "") from error
        raise


def main() -> None:
    os.umask(0o022)
    os.setgroups([])
    print(json.dumps(templates), flush=True)
    while (line := sys.stdin.readline().strip()) not in ("", "exit"):
        user, name, *arguments = line.split()
        files.clear()
        os.setegid(int(user))
        os.seteuid(int(user))
        result = attempt(calls[name], *arguments)
        os.seteuid(0)
        os.setegid(0)
        for argument in arguments:
            if argument[0] in "/#" and argument not in files:
                observe(argument)
        print(json.dumps({"result": result, "files": files}), flush=True)


main()
