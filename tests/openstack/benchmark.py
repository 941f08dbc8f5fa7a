"""Nights with 1 % changed, beside cinder-backup on the same volume and the same S3 store."""

import random
import statistics
import time

from cloud import MIB, Server, account, admin, new_volume, sh, until
from cluster import HOME, protected, tresor

DATA = 1024 * MIB
# One night rewrites 1 % of the volume, in scattered runs of this size.
RUN = 256 * 1024
NIGHTS = 3
SEGMENT = 4 * MIB


def stored(bucket):
    return int(sh("du", "--bytes", "--summarize", HOME / "minio" / bucket).split()[0])


def measured(bucket, back_up):
    """The seconds and the stored bytes of one backup."""
    before, began = stored(bucket), time.monotonic()
    result = back_up()
    return time.monotonic() - began, stored(bucket) - before, result


def checked(runs):
    """What a backup reads to check the bitmap: 3 % of the unchanged segments, and the disk's end."""
    segments = range(DATA // SEGMENT)
    clean = set(segments[:-1]) - {run * RUN // SEGMENT for run in runs}
    return (len(clean) * 3 // 100 + len(segments) - max(clean)) * SEGMENT


def cinder_backup(volume, is_incremental):
    volumes = account("hr").block_storage
    backup = volumes.create_backup(volume_id=volume, force=True, is_incremental=is_incremental)
    volumes.wait_for_status(backup, "available", interval=0.5, wait=1800)


def nights():
    (HOME / "minio/volumebackups").mkdir(exist_ok=True)
    sh("lab", "start", "cinder-backup")
    volume = new_volume("measured", "hr", image_id=admin().image.find_image("idle").id)
    server = Server.create("measured", "hr", policy="nightly", root=volume)
    for offset in range(8 * MIB, DATA, 127 * MIB):
        server.write_noise("vda", offset, 127 * MIB)
    name = protected("measured.hr")
    until("cinder-backup", lambda: any(row.binary == "cinder-backup" for row in admin().block_storage.services()))
    tresor("backup", "--item", name)
    cinder_backup(volume, is_incremental=False)

    ours, theirs, read, for_changes = [], [], [], []
    for night in range(NIGHTS):
        runs = random.Random(night).sample(range(8 * MIB // RUN, DATA // RUN), DATA // RUN // 100)
        for run in runs:
            server.write_noise("vda", run * RUN, RUN)
        # cinder-backup changes the volume's state, to which a backup would give way. So they take turns.
        seconds, bytes, report = measured("backups", lambda: tresor("backup", "--item", name))
        ours.append((seconds, bytes))
        read.append(report["bytes_read"])
        for_changes.append(report["bytes_read"] - checked(runs))
        theirs.append(measured("volumebackups", lambda: cinder_backup(volume, is_incremental=True))[:2])
    sh("lab", "stop", "cinder-backup")
    for tool, runs in ("Tresor", ours), ("cinder-backup", theirs):
        seconds, bytes = map(statistics.median, zip(*runs, strict=True))
        print(f"{tool}: a night takes {seconds:.1f} s, and stores {bytes / MIB:.1f} MiB")
    total, changes = statistics.median(read) / MIB, statistics.median(for_changes) / MIB
    print(f"Tresor reads {total:.1f} MiB of {DATA // MIB} MiB, and {changes:.1f} MiB without its checks")
    assert max(for_changes) <= 0.02 * DATA, (read, for_changes)
