"""The disks that age. None has an operating system, whose unchanged files would flatter every ratio."""

import os
import random
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

MIB = 1 << 20
PAGE = 8192


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd="/")


class Disk(ABC):
    """A raw image. A new one is as on night 1."""

    name: str

    def __init__(self, folder: Path) -> None:
        self.path = folder / f"{self.name}.raw"
        self.random = random.Random(self.name)

    @abstractmethod
    def pass_day(self) -> None: ...

    def data_bytes(self) -> int:
        """The bytes that a restore writes: all blocks but those of zeros."""
        zeros = bytes(4096)
        with self.path.open("rb") as file:
            return sum(len(block) for block in iter(lambda: file.read(len(zeros)), b"") if block != zeros)

    def format(self, size: int) -> None:
        with self.path.open("wb") as file:
            file.truncate(size)
        run("mke2fs", "-q", "-t", "ext4", "-E", "lazy_itable_init=0,lazy_journal_init=0", self.path)

    @contextmanager
    def mounted(self) -> Iterator[Path]:
        """This program has its own mount namespace, so /mnt is free, and no mount outlives it."""
        run("mount", "-o", "loop", self.path, "/mnt")
        try:
            yield Path("/mnt")
        finally:
            run("umount", "/mnt")


class Database(Disk):
    """PostgreSQL with `pgbench` at scale 10, and 500 transactions a day."""

    name = "pgbench"

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.format(1024 * MIB)
        with self.mounted() as root:
            shutil.chown(root, "postgres")
            self.as_postgres("initdb", "--no-sync", root / "data")
        with self.server():
            self.as_postgres("pgbench", "-h", "/mnt", "--initialize", "--quiet", "--scale=10", "postgres")

    def as_postgres(self, program: str, *arguments: str | Path) -> None:
        path = max(Path("/usr/lib/postgresql").glob(f"*/bin/{program}"))
        user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        subprocess.run([*user, path, *arguments], check=True, capture_output=True, cwd="/")

    @contextmanager
    def server(self) -> Iterator[None]:
        with self.mounted() as root:
            control = ("pg_ctl", "--wait", "--pgdata", str(root / "data"), "--log", str(root / "log"))
            self.as_postgres(*control, "-o", f"-c listen_addresses= -c fsync=off -k {root}", "start")
            try:
                yield
            finally:
                self.as_postgres(*control, "stop")

    def pass_day(self) -> None:
        seed = f"--random-seed={self.random.getrandbits(32)}"
        with self.server():
            self.as_postgres("pgbench", "-h", "/mnt", "--transactions=500", seed, "postgres")


class FileServer(Disk):
    """1,500 files in ext4. Each day, users add 8 files, delete 8 and save 16 again, and a log grows.

    Sizes are log-normal, with a median of 40 KiB. Two files in three are text, and the others do not compress.
    """

    name = "files"

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.words = [self.random.randbytes(self.random.randint(1, 5)).hex().encode() for _ in range(4000)]
        self.files: list[str] = []
        self.format(512 * MIB)
        with self.mounted() as root:
            for _ in range(1500):
                self.add_file(root)

    def text(self, length: int) -> bytes:
        return b" ".join(self.random.choices(self.words, k=length // 7 + 1))

    def add_file(self, root: Path) -> None:
        self.files.append(f"{self.random.randrange(40)}/{self.random.getrandbits(64):x}")
        path = root / self.files[-1]
        path.parent.mkdir(exist_ok=True)
        length = min(int(self.random.lognormvariate(0, 1.5) * (40 << 10)), 8 * MIB)
        path.write_bytes(self.text(length) if self.random.randrange(3) else self.random.randbytes(length))

    def edit_file(self, path: Path) -> None:
        """Saves a new version as editors do: in a new file, which then replaces the old one."""
        old = path.read_bytes()
        at = self.random.randint(0, len(old))
        draft = path.with_suffix(".draft")
        draft.write_bytes(old[:at] + self.text(500) + old[at + 500 :])
        draft.replace(path)

    def pass_day(self) -> None:
        with self.mounted() as root:
            for _ in range(8):
                (root / self.files.pop(self.random.randrange(len(self.files)))).unlink()
                self.add_file(root)
            # Recent files are edited more often than old ones.
            for name in self.random.sample(self.files[-150:], 8) + self.random.sample(self.files, 8):
                self.edit_file(root / name)
            with (root / "access.log").open("ab") as log:
                log.write(self.text(50_000))


class ScatteredPages(Disk):
    """128 MiB that do not compress, of which a day changes 3 %.

    Seven eighths get 384 pages of 8 KiB, half of them in the first fifth. The last eighth gets two runs of 512 KiB.
    """

    name = "scattered"
    SIZE = 128 * MIB

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.path.write_bytes(self.random.randbytes(self.SIZE))

    def pass_day(self) -> None:
        pages, all_pages = self.SIZE // 8 * 7 // PAGE, self.SIZE // PAGE
        hot, cold = self.random.sample(range(pages // 5), 192), self.random.sample(range(pages // 5, pages), 192)
        runs = [(self.random.randrange(pages, all_pages - 64), 64) for _ in range(2)]
        with self.path.open("r+b") as file:
            for first, count in [(page, 1) for page in hot + cold] + runs:
                os.pwrite(file.fileno(), self.random.randbytes(count * PAGE), first * PAGE)


class Clones(Disk):
    """Four clones of a template of 32 MiB that does not compress, one after the other in one image.

    A day changes 0.2 % of each: 8 pages of 8 KiB, half of them in its first fifth.
    """

    name = "clones"
    CLONES, SIZE = 4, 32 * MIB

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.path.write_bytes(self.random.randbytes(self.SIZE) * self.CLONES)

    def pass_day(self) -> None:
        pages = self.SIZE // PAGE
        with self.path.open("r+b") as file:
            for clone in range(self.CLONES):
                for page in self.random.sample(range(pages // 5), 4) + self.random.sample(range(pages // 5, pages), 4):
                    os.pwrite(file.fileno(), self.random.randbytes(PAGE), clone * self.SIZE + page * PAGE)


DISKS: list[type[Disk]] = [Database, FileServer, ScatteredPages, Clones]
