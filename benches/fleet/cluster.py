"""A cluster of real processes on loopback, with default settings and a directory as its store."""

import json
import os
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

SLOTS = 4096


def wait_until(what: str, is_true: Callable[[], bool], seconds: float = 300) -> None:
    deadline = time.monotonic() + seconds
    while not is_true():
        if time.monotonic() > deadline:
            raise SystemExit(f"waited {seconds} s for this: {what}")
        time.sleep(0.25)


class Cluster:
    """Its processes are killed when the `with` block ends. They listen on ports from `first_port` on."""

    def __init__(self, program: Path, folder: Path, first_port: int) -> None:
        self.program, self.folder, self.first_port = program, folder, first_port
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.arguments: dict[str, Sequence[object]] = {}
        self.coordinators: list[str] = []
        self.workers: list[str] = []
        (folder / "disks").mkdir(parents=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()

    def address(self, name: str, offset: int = 0) -> str:
        """Offset 0 is a process's own port, and offset 1 has its metrics."""
        number = int(name[1:]) + (0 if name.startswith("c") else 10)
        return f"127.0.0.1:{self.first_port + 2 * number + offset}"

    def call(self, home: str, *arguments: object) -> Any:
        command = [str(self.program), "--json", "--home", str(self.folder / home), *map(str, arguments)]
        ran = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
        if ran.returncode != 0:
            raise SystemExit(f"{' '.join(command)} failed: {ran.stdout}{ran.stderr}")
        return json.loads(ran.stdout)

    def run(self, *arguments: object) -> Any:
        """Runs a command as the cluster's administrator, and returns its JSON."""
        return self.call("admin", "--cluster", "bench", *arguments)

    def spawn(self, name: str, *arguments: object) -> None:
        self.arguments[name] = arguments
        command = [str(self.program), "--home", str(self.folder / name), *map(str, arguments)]
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def restart(self, name: str, stop: signal.Signals = signal.SIGINT) -> None:
        """The new process runs the cluster's current program."""
        self.processes[name].send_signal(stop)
        self.processes[name].wait()
        self.spawn(name, *self.arguments[name])
        wait_until(f"{name} is ready again", lambda: self.page(name, "readyz").startswith("ready"))

    def save_token(self, name: str, token: str) -> Path:
        path = self.folder / f"{name}.token"
        path.touch(mode=0o600)
        path.write_text(token)
        return path

    def join_token(self, role: str) -> Path:
        created = self.run("cluster", "join-token", "create", "--role", role, "--uses", 1000)
        return self.save_token(role, created["token"])

    def start_coordinator(self, name: str, *options: object) -> None:
        self.spawn(
            name, "coordinator", "start", "--listen", self.address(name), "--http", self.address(name, 1), *options
        )
        self.coordinators.append(name)
        wait_until(f"{name} is ready", lambda: self.page(name, "readyz").startswith("ready"))

    def start(self, coordinators: int, workers: int, separate_index: bool = False) -> None:
        """With `separate_index`, the first worker has all index slots, and runs no jobs."""
        first = self.address("c1")
        founded = self.call("c1", "cluster", "init", "bench", "--address", first, "--coordinator", "c1")
        self.start_coordinator("c1")
        login = [
            "--ca-fingerprint",
            founded["ca_fingerprint"],
            "--token-file",
            self.save_token("admin", founded["token"]),
        ]
        self.call("admin", "login", first, "--name", "bench", *login)
        token = self.join_token("coordinator")
        for name in (f"c{number}" for number in range(2, coordinators + 1)):
            self.start_coordinator(
                name, "--name", name, "--join", first, "--token-file", token, "--address", self.address(name)
            )
        joining = ["--join", ",".join(map(self.address, self.coordinators)), "--token-file", self.join_token("worker")]
        for name in (f"w{number}" for number in range(1, workers + 1)):
            role = ["--serve-address", self.address(name)]
            if separate_index:
                role = ["--no-slots"] if self.workers else [*role, "--no-jobs"]
            options = ["--label", "pool=all", "--metrics-address", self.address(name, 1), *role, *joining]
            self.spawn(name, "worker", "start", "--name", name, *options)
            self.workers.append(name)
        wait_until(
            "all workers have joined", lambda: len(self.slots()) == workers and sum(self.slots().values()) == SLOTS
        )
        self.run("policy", "create", "by-hand", "--schedule", "cron 0 0 29 2 *", "--retention", "last 9", "--yes")

    def slots(self) -> dict[str, int]:
        return {worker["worker"]: worker["slots"] for worker in self.run("worker", "list")["workers"]}

    def create_vault(self, name: str) -> None:
        self.run("vault", "create", name, "--store", f"file://{self.folder}/stores/{name}")

    def page(self, name: str, path: str) -> str:
        """A monitoring page. It is empty if the process does not serve it yet."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with direct.open(f"http://{self.address(name, 1)}/{path}", timeout=30) as response:
                return str(response.read().decode())
        except OSError:
            return ""

    def metric(self, process: str, name: str, **labels: str) -> float:
        """The sum of the series with these labels."""
        lines = [line for line in self.page(process, "metrics").splitlines() if line.startswith(name)]
        wanted = [f'{label}="{value}"' for label, value in labels.items()]
        return sum(float(line.split()[-1]) for line in lines if all(label in line for label in wanted))

    def worker_metric(self, name: str, **labels: str) -> float:
        return sum(self.metric(worker, name, **labels) for worker in self.workers)

    def heartbeats(self) -> float:
        return self.worker_metric("tresor_worker_beats_total")

    def peak_memory(self, name: str) -> int:
        """The most resident bytes since the process started."""
        status = Path(f"/proc/{self.processes[name].pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) << 10

    def limit_workers(self, bytes_per_second: int) -> None:
        rate = f"{bytes_per_second}B/s"
        for worker in self.workers:
            self.run("limit", "set", "worker", worker, "--upload", rate, "--download", rate)

    def is_idle(self) -> bool:
        return not any(self.run("job", "list", "--state", state)["jobs"] for state in ("queued", "running"))

    def is_replicated(self) -> bool:
        stores = self.run("vault", "store", "list", "main")["stores"]
        return all(store["state"] == "whole" and store["behind_points"] == 0 for store in stores)

    def collect_garbage(self) -> None:
        """Forgets one point, and waits for the vault's first run. That run condemns packs and moves none."""

        def has_ended() -> bool:
            space = self.run("vault", "show", "main")["space"]
            return bool(space and space["ended_at"])

        self.run("point", "remove", "--forget", "--yes", self.run("point", "list")["points"][0]["point"])
        wait_until("the run ends", has_ended)

    def add_replica(self, url: str) -> None:
        """Starts the first copy, and does not wait for it."""
        self.run("vault", "store", "add", "main", url, "--role", "follows", "--yes", "--detach")

    def worker_cpu_ms(self) -> float:
        """The processor time of all workers so far. Linux derives a process's clock from its id."""
        clocks = ((~self.processes[name].pid << 3) | 2 for name in self.workers)
        return sum(time.clock_gettime(clock) for clock in clocks) * 1000

    def descriptors(self, name: str) -> int:
        return len(os.listdir(f"/proc/{self.processes[name].pid}/fd"))

    def allocated_bytes(self, name: str) -> int:
        usage = subprocess.run(["du", "-sB1", self.folder / name], capture_output=True, text=True, check=True)
        return int(usage.stdout.split()[0])

    def disk(self, item: str) -> Path:
        return self.folder / "disks" / f"{item}.raw"

    def protect(self, group: str, hosts: Sequence[str | None], size: int, vault: str = "main") -> list[str]:
        """Protects one random disk for each of `hosts`. None stands for any worker. Returns the items."""
        items = [f"{group}-{number}" for number in range(len(hosts))]
        text = ""
        for item, host in zip(items, hosts, strict=True):
            self.disk(item).write_bytes(os.urandom(size))
            where = f'host = "{host}"' if host else 'worker_labels = { pool = "all" }'
            text += f'[[item]]\nname = "{item}"\nvault = "{vault}"\npolicy = "by-hand"\n'
            text += f'{where}\nlabels = {{ group = "{group}" }}\n'
            text += f'disks = [{{ name = "vda", path = "{self.disk(item)}", format = "raw" }}]\n'
        (self.folder / "items.toml").write_text(text)
        self.run("apply", "-f", self.folder / "items.toml", "--yes")
        return items

    def jobs(self, kind: str, state: str) -> list[Any]:
        """At most one of them."""
        return list(self.run("job", "list", "--kind", kind, "--state", state, "--limit", 1)["jobs"])

    def backups(self, state: str) -> list[Any]:
        return self.jobs("backup", state)

    def back_up(self, group: str) -> float:
        """Backs up a group's items, and returns the seconds until the last has ended."""
        began = time.monotonic()
        self.run("item", "each", "--label", f"group={group}", "--back-up", "--yes")
        wait_until(f"the backups of {group} end", lambda: not self.backups("queued") and not self.backups("running"))
        seconds = time.monotonic() - began
        if failed := self.backups("failed"):
            raise SystemExit(f"a backup has failed: {failed}")
        return seconds

    def check_restore(self, item: str) -> None:
        target = self.folder / "restored.raw"
        self.run("restore", item, "--to", f"{self.workers[-1]}:{target}")
        if target.read_bytes() != self.disk(item).read_bytes():
            raise SystemExit(f"the restore of {item} differs from its disk")
        target.unlink()
