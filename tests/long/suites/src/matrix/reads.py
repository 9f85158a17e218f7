# Arguments: SEED ROOT LOCAL. One process for each way reads the files of LOCAL/data below ROOT, and compares them.
import errno, mmap, multiprocessing, os, random, sys, tempfile, time

seed, root, local = sys.argv[1:]
PAGE = mmap.PAGESIZE


def pread(file, offset, length):
    return os.pread(file, length, offset)


def mapped(file, offset, length):
    with mmap.mmap(file, 0, prot=mmap.PROT_READ) as memory:
        return memory[offset : offset + length]


def direct(file, offset, length):
    before = offset % PAGE
    with mmap.mmap(-1, (before + length) // PAGE * PAGE + PAGE) as aligned:
        unbuffered = os.open(f"/proc/self/fd/{file}", os.O_RDONLY | os.O_DIRECT)
        try:
            read = os.preadv(unbuffered, [aligned], offset - before)
        finally:
            os.close(unbuffered)
        return aligned[before : min(read, before + length)]


def copied(step, offset, length):
    """What `step` puts into a file of the container's writable layer."""
    with tempfile.TemporaryFile(dir=f"{root}/tmp") as copy:
        done = 0
        while done < length and (more := step(copy.fileno(), offset + done, length - done)):
            done += more
        return os.pread(copy.fileno(), length, 0)


def sendfile(file, offset, length):
    return copied(lambda copy, at, left: os.sendfile(copy, file, at, left), offset, length)


def splice(file, offset, length):
    def step(copy, at, left):
        return os.write(copy, os.read(out, left)) if os.splice(file, into, left, offset_src=at) else 0

    out, into = os.pipe()
    with open(out, "rb"), open(into, "wb"):
        return copied(step, offset, length)


def copy_file_range(file, offset, length):
    return copied(lambda copy, at, left: os.copy_file_range(file, copy, left, at), offset, length)


# Each with the error by which the kernel may refuse it (EROFS has no unbuffered reads; layers are other file systems than the copy's). It then reads by pread.
WAYS = [(pread, 0), (mapped, 0), (direct, errno.EINVAL), (sendfile, 0), (splice, 0), (copy_file_range, errno.EXDEV)]


def reader(number):
    (way, refusal), dice = WAYS[number], random.Random(f"{seed} {number}")

    def check(name, offset, length):
        with open(f"{root}/data/{name}", "rb") as file, open(f"{local}/data/{name}", "rb") as true:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            try:
                read = way(file.fileno(), offset, length)
            except OSError as error:
                if error.errno != refusal:
                    raise
                read = pread(file.fileno(), offset, length)
            assert read == pread(true.fileno(), offset, length), f"{way.__name__}: {length} bytes at {offset} of {name}"

    size = os.path.getsize(f"{local}/data/{names[number]}")
    cuts = sorted({0, size + 1, *dice.sample(range(size), 12)})
    parts = list(zip(cuts, cuts[1:]))
    dice.shuffle(parts)
    open(f"{local}/begun", "w").close()
    for begin, end in parts:
        check(names[number], begin, end - begin)
    while not os.path.exists(f"{local}/over"):
        check(dice.choice(names), dice.randrange(size), 1 + dice.randrange(200_000))
        time.sleep(0.01)


names = sorted(os.listdir(f"{local}/data"))
readers = [multiprocessing.get_context("fork").Process(target=reader, args=[n], name=way.__name__) for n, (way, _) in enumerate(WAYS)]
for process in readers:
    process.start()
for process in readers:
    process.join()
sys.exit(", ".join(f"{process.name} ended with {process.exitcode}" for process in readers if process.exitcode) or 0)
