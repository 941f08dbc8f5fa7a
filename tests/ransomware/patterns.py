"""The ransomware signal on real file systems. Each pattern starts from the same week of normal backups."""

import gzip
import random
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "providers"))
from kit import MIB, fails, main, sh, tresor

noise = random.Random(1).randbytes
LETTERS = bytes(b"etaoin shrdlu,.\n"[byte % 16] for byte in range(256))


def text(size):
    return noise(size).translate(LETTERS)


def write(path, places):
    with path.open("r+b") as file:
        for offset, data in places:
            file.seek(offset)
            file.write(data)


def suspect():
    return tresor("item", "show", "web").get("suspect")


def story():
    disk = Path("web.img")
    disk.write_bytes(bytes(4096) + text(8 * MIB) + bytes(8 * MIB))
    for _ in range(6):
        tresor("backup", disk)
    write(disk, [(8 * MIB, noise(8 * MIB))])
    clean = tresor("backup", disk)["point"]
    assert not suspect(), "new media replace nothing"
    write(disk, [(0, noise(8 * MIB))])
    tresor("backup", disk)
    assert clean in suspect() and clean in sh("tresor", "status")
    assert "ransomware may have encrypted 1 item" in sh("tresor", "status", "--check", code=1)
    fails("item accept", "point", "remove", clean)
    assert clean in sh("sh", "-c", "tresor restore web --to back.img 2>&1")
    fails("item accept", "point", "release", clean)
    tresor("item", "accept", "web")
    assert not suspect() and not tresor("point", "show", clean)["held"]


def week(disk, change):
    for day in range(7):
        change(day)
        tresor("backup", disk)


def lost_cache():
    """In format 2, small writes leave patches all over the disk."""
    disk, place = Path("web.img"), random.Random(2).randrange
    disk.write_bytes(bytes(4096) + text(8 * MIB - 4096))
    tresor("backup", disk)
    tresor("vault", "upgrade", "main", "--yes")
    week(disk, lambda _: write(disk, [(place(1, 2046) * 4096, text(8192)) for _ in range(100)]))
    caches = list(Path("home").rglob("grains.cache"))
    assert caches and not suspect()
    for cache in caches:
        cache.unlink()
    write(disk, [(4096, noise(8 * MIB - 4096))])
    assert "Ransomware may have encrypted web" in sh("sh", "-c", "tresor backup web.img 2>&1")


def rotated_log():
    """A compressed log replaces old data. Then a small alarm does not hide the attack that follows it."""
    disk, number = Path("web.img"), random.Random(3).getrandbits
    disk.write_bytes(bytes(4096) + text(16 * MIB - 4096))
    week(disk, lambda _: None)
    log = "".join(f"10:{line // 60 % 60}:{line % 60} INFO request {number(128):032x} took {number(9)} ms\n" for line in range(280_000))
    packed = gzip.compress(log.encode(), 6)[: 6 * MIB]
    assert len(packed) == 6 * MIB
    write(disk, [(MIB, packed)])
    points = [tresor("backup", disk)["point"]]
    assert not suspect()
    for places in [(8 * MIB, noise(6 * MIB))], [(4096, text(4096))], [(4096, noise(16 * MIB - 4096))]:
        write(disk, places)
        points.append(tresor("backup", disk)["point"])

    def held():
        return [bool(tresor("point", "show", point)["held"]) for point in points]

    assert held() == [True, False, True, False]
    tresor("item", "accept", "web")
    assert not any(held())


@contextmanager
def mounted(kind):
    Path("mnt").mkdir(exist_ok=True)
    sh("mount", "-t", kind, "-o", "loop", "web.img", "mnt")
    try:
        yield Path("mnt/files")
    finally:
        sh("umount", "mnt")


def encrypt(first, every):
    def change(files):
        for path in files.iterdir():
            size = path.stat().st_size
            write(path, [(at, noise(min(first, size - at))) for at in range(0, size, every)])

    return change


def copy(contents):
    def change(files):
        for number, path in enumerate(list(files.iterdir())):
            path.with_suffix(".new").write_bytes(contents(path.stat().st_size))
            path.unlink()
            # A guest commits its journal every few seconds, and then reuses the freed blocks.
            if number % 200 == 0:
                sh("sync", "-f", files)

    return change


PATTERNS = {
    "encrypted in place": (encrypt(MIB, MIB), True),
    "encrypted to copies": (copy(noise), True),
    "64 KiB of every 640": (encrypt(64 << 10, 640 << 10), True),
    "first 4 KiB of each file": (encrypt(4096, 1 << 40), True),
    "files replaced": (copy(text), False),
    "media added": (lambda files: (files / "film").write_bytes(noise(100 * MIB)), False),
}


def patterns(kind):
    """Adds 2,000 files with 144 MiB. Returns the patterns that were judged wrongly."""
    with mounted(kind) as files:
        files.mkdir()
        for number in range(2000):
            (files / str(number)).write_bytes(text(2 * MIB if number % 40 == 0 else 23 << 10))
    for day in range(6):
        with mounted(kind) as files:
            (files / f"log-{day}").write_bytes(text(MIB))
        tresor("backup", "web.img")
    Path("week").mkdir()
    sh("cp", "-a", "home", "web.img", "week")
    wrong = []
    for name, (change, is_attack) in PATTERNS.items():
        shutil.rmtree("home")
        sh("cp", "-a", "week/home", "week/web.img", ".")
        with mounted(kind) as files:
            change(files)
        tresor("backup", "web.img")
        print(f"{kind}, {name}: {(suspect() or 'no alarm').split('. The')[0]}", flush=True)
        wrong += [name] * (bool(suspect()) != is_attack)
    return wrong


def on_new_disk(kind, *mkfs):
    sh("truncate", "-s", "1G", "web.img")
    sh(*mkfs, "web.img")
    with mounted(kind) as files:
        files.with_name("system").write_bytes(text(200 * MIB))
    assert not patterns(kind)


def long_ext4():
    on_new_disk("ext4", "mkfs.ext4")


def long_ntfs():
    on_new_disk("ntfs-3g", "mkntfs", "--force", "--fast")


def long_benchmark(disks):
    """For the folder that `scripts/disks.sh` prints. The days before day 2 change nothing, which makes a false alarm most likely."""
    for name in "db", "app", "web":
        shutil.rmtree("home", ignore_errors=True)
        for day, backups in (1, 6), (2, 1):
            sh("cp", f"{disks}/day{day}/{name}.raw", "web.img")
            for _ in range(backups):
                tresor("backup", "web.img")
        print(f"{name}, day 2: {suspect() or 'no alarm'}", flush=True)
        assert not suspect()
    shutil.rmtree("home")
    assert not patterns("ext4")


if __name__ == "__main__":
    main(globals())
