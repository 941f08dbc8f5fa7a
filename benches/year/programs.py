"""Drives the backup programs. Each instance has one disk, one bucket and its own calendar."""

import datetime
import json
import os
import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path

from counting_store import Store, Traffic
from figures import Marking

DAY, HOUR = 24 * 3600, 3600
DAILY, WEEKLY, MONTHLY = 14, 4, 12
SECRET = "benchmark"


@dataclass(frozen=True)
class Place:
    """Where a benchmark runs."""

    folder: Path
    store: Store
    # A library that shows a program a later time.
    clock: Path


@dataclass(frozen=True)
class Restore:
    traffic: Traffic
    seconds: float


def run(command: list[str | Path], environment: dict[str, str]) -> str:
    inherited = {name: os.environ[name] for name in ("PATH", "HOME")}
    ended = subprocess.run(command, env=inherited | environment, capture_output=True, text=True, check=False)
    if ended.returncode:
        raise SystemExit(f"{' '.join(map(str, command))} failed:\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def compare(disk: Path, restored: Path) -> None:
    run(["qemu-img", "compare", "-q", "-f", "raw", "-F", "raw", disk, restored], {})


class Program(ABC):
    def __init__(self, place: Place, bucket: str, disk: Path) -> None:
        self.place, self.bucket, self.disk = place, bucket, disk
        self.folder = place.folder / bucket
        self.folder.mkdir(mode=0o700)
        self.night = 1

    @abstractmethod
    def back_up(self) -> Traffic: ...

    @abstractmethod
    def collect_garbage(self) -> Traffic: ...

    @abstractmethod
    def restore_newest(self) -> Restore:
        """Also compares the result with the disk."""

    def stored(self) -> int:
        return self.place.store.stored(self.bucket)

    def remove(self) -> None:
        shutil.rmtree(self.folder)
        shutil.rmtree(self.place.store.root / self.bucket)


class Tresor(Program):
    """A home that cron drives: garbage collection at one hour, and the backup at the next."""

    def __init__(self, place: Place, bucket: str, disk: Path, program: Path, vault_format: int) -> None:
        super().__init__(place, bucket, disk)
        self.program, self.vault_format = program, vault_format
        self.hour, self.has_policy = 0, False
        self.settings: dict[str, str] = {}
        (self.folder / "secret").write_text(SECRET)
        (self.folder / "secret").chmod(0o600)
        connection = (
            f'endpoint = "{place.store.endpoint}"\nregion = "us-east-1"\nallow_http = true\n'
            'access_key_id = "benchmark"\nsecret_access_key_file = "secret"\n'
        )
        tables = (f'[stores."s3://{name}"]\n{connection}' for name in (bucket, f"{bucket}-copy"))
        (self.folder / "config.toml").write_text("".join(tables))
        self.command("vault", "create", "main", "--store", f"s3://{bucket}", "--format", str(vault_format))

    def command(self, *arguments: str | Path, home: Path | None = None) -> Traffic:
        environment = {
            "TRESOR_HOME": str(home or self.folder),
            "TRESOR_MACHINES_URI": "off",
            # Otherwise the level would follow the load of the host.
            "TRESOR_COMPRESSION_LEVEL": "1",
            "TZ": "UTC",
            "LD_PRELOAD": str(self.place.clock),
            "TEST_CLOCK_AHEAD": str((self.night - 1) * DAY + self.hour * HOUR),
        }
        self.place.store.take(self.bucket)
        self.output = run([self.program, *arguments], environment | self.settings)
        return self.place.store.take(self.bucket)

    def back_up(self, item: str = "vm") -> Traffic:
        self.hour = 1
        traffic = self.command("backup", f"vda={self.disk}", "--item", item, "--vault", "main")
        if not self.has_policy and self.night > 1:
            retention = f"daily {DAILY}, weekly {WEEKLY}, monthly {MONTHLY}"
            self.command("policy", "create", "year", "--retention", retention, "--yes")
            self.command("item", "protect", item, "--policy", "year")
            self.has_policy = True
        return traffic

    def collect_garbage(self) -> Traffic:
        self.hour = 0
        return self.command("vault", "sweep", "main")

    def restore(self, point: str) -> Restore:
        begun = time.monotonic()
        traffic = self.command("restore", point, "--vault", "main", "--to", self.folder.with_suffix(".raw"))
        return Restore(traffic, time.monotonic() - begun)

    def restore_newest(self) -> Restore:
        restore = self.restore("vm")
        compare(self.disk, self.folder.with_suffix(".raw"))
        self.folder.with_suffix(".raw").unlink()
        return restore

    def restore_oldest(self) -> Restore:
        restore = self.restore(self.points()[-1])
        self.folder.with_suffix(".raw").unlink()
        return restore

    def points(self) -> list[str]:
        """The newest comes first."""
        self.command("point", "list", "vm", "--vault", "main", "--json")
        return [point["point"] for point in json.loads(self.output)["points"]]

    def mark_with_caches(self) -> Marking:
        def mark() -> int:
            return self.command("vault", "sweep", "main", "--dry-run").metadata

        cache = self.folder / "node/worker/metadata.cache"
        shutil.rmtree(cache, ignore_errors=True)
        cold, warm = mark(), mark()
        size = sum(path.stat().st_blocks * 512 for path in cache.rglob("*") if path.is_file())
        shutil.rmtree(cache, ignore_errors=True)
        self.settings = {"TRESOR_METADATA_CACHE": f"{size // 10}B"}
        mark()
        with_a_tenth = mark()
        self.settings = {}
        return Marking(cold, warm, with_a_tenth)

    def copy_newest(self) -> Traffic:
        """The reads of a first backup copy."""
        self.command("vault", "create", "copy", "--store", f"s3://{self.bucket}-copy/{self.night}")
        traffic = self.command("point", "copy", self.points()[0], "--vault", "main", "--to", "copy")
        self.command("vault", "remove", "copy", "--delete-data", "--yes", "copy")
        return traffic


class Restic(Program):
    """Writes into the bucket's directory, and restores through S3. It prunes weekly, because each run takes seconds."""

    def __init__(self, place: Place, bucket: str, disk: Path) -> None:
        super().__init__(place, bucket, disk)
        self.begun = datetime.datetime.now(datetime.UTC)
        self.command("init", "--repository-version", "2")

    def command(self, *arguments: str | Path, repository: str | None = None) -> None:
        environment = {
            "RESTIC_REPOSITORY": repository or str(self.place.store.root / self.bucket),
            "RESTIC_PASSWORD": SECRET,
            "RESTIC_CACHE_DIR": str(self.folder / "cache"),
            "AWS_ACCESS_KEY_ID": "benchmark",
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_DEFAULT_REGION": "us-east-1",
            "TZ": "UTC",
        }
        run(["restic", "--quiet", *arguments], environment)

    def back_up(self) -> Traffic:
        before, date = self.stored(), self.begun + datetime.timedelta(days=self.night - 1)
        self.command("backup", "--force", "--no-scan", "--time", f"{date:%F %T}", self.disk)
        return Traffic(uploaded=self.stored() - before)

    def collect_garbage(self) -> Traffic:
        if self.night % 7 == 1:
            keep = [f"--keep-daily={DAILY}", f"--keep-weekly={WEEKLY}", f"--keep-monthly={MONTHLY}"]
            self.command("forget", "--prune", *keep)
        return Traffic()

    def restore_newest(self) -> Restore:
        target, store = self.folder / "restored", self.place.store
        store.take(self.bucket)
        begun = time.monotonic()
        arguments = ("restore", "latest", "--no-lock", "--no-cache", "--sparse", "--target", str(target))
        self.command(*arguments, repository=f"s3:{store.endpoint}/{self.bucket}")
        restore = Restore(store.take(self.bucket), time.monotonic() - begun)
        compare(self.disk, target / self.disk.relative_to("/"))
        shutil.rmtree(target)
        return restore
