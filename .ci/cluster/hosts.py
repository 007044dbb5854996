"""Hosts as network namespaces on one bridge, and the ways in which a host can fail."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LOGS = Path(os.environ.get("ESKER_TEST_LOGS", ROOT / "target/cluster"))
DISKS = Path("/run/cluster")


class Failure(Exception):
    """The cluster has not done what the manual says."""


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def wait_until(what: str, condition: Callable[[], object], seconds: float = 90) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited {seconds:.0f} s until {what}")
        time.sleep(0.2)


class Host:
    """A machine with one service. Its disk is a folder in memory."""

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.disk = DISKS / name
        self.is_faulty = False
        self._command: Sequence[str] = ()
        self._environment: dict[str, str] = {}

        self.disk.mkdir(parents=True)
        run("ip", "netns", "add", name)
        run("ip", "link", "add", "name", name, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", "dev", name, "master", "switch", "up")
        run("ip", "-n", name, "address", "add", f"{address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", "dev", device, "up")

    def serve(self, *command: str, **environment: str) -> None:
        """Starts the host's service, which also starts again after a kill."""
        self._command = command
        self._environment = {key: os.environ[key] for key in ("PATH", "PYTHONPATH", "ESKER_PROGRAM")} | environment
        self._start()

    def has_exited(self) -> bool:
        return self._service.poll() is not None

    @contextmanager
    def killed(self) -> Iterator[None]:
        """All processes die at once. The kernel lives on, and resets their connections."""
        with self._faulty():
            self._signal(signal.SIGSTOP)
            self._signal(signal.SIGKILL)
            yield
            self._start()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """All processes stop. The kernel still accepts connections, and acknowledges packets."""
        with self._faulty():
            self._signal(signal.SIGSTOP)
            yield
            self._signal(signal.SIGCONT)

    @contextmanager
    def frozen_until_reset(self) -> Iterator[None]:
        """The processes never wake, as on a machine with a watchdog."""
        with self.frozen():
            yield
            self._signal(signal.SIGKILL)
        self._start()

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        """All packets to and from the other hosts vanish. The test's own clients still reach the host."""
        with self._faulty(), dropping([f"ip saddr {self.address}", f"ip daddr {self.address}"]):
            yield

    def connections_to(self, port: int) -> list[str]:
        """Firewall matches for both directions of each connection that is open to that port."""
        lines = run("ss", "-N", self.name, "-Htn", "state", "established", f"dport = :{port}").splitlines()
        local_ports = [line.split()[2].rpartition(":")[2] for line in lines]
        if not local_ports:
            raise Failure(f"{self.name} has no connection to port {port}")
        return [f"ip {end}addr {self.address} tcp {end}port {local}" for local in local_ports for end in "sd"]

    @contextmanager
    def _faulty(self) -> Iterator[None]:
        self.is_faulty = True
        yield
        self.is_faulty = False

    def _start(self) -> None:
        # In this process's group, a frozen host would get SIGHUP and SIGCONT when the group becomes an orphan.
        with (LOGS / f"{self.name}.log").open("a") as log:
            self._service = subprocess.Popen(
                ["ip", "netns", "exec", self.name, *self._command],
                env=self._environment,
                cwd=self.disk,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _signal(self, number: signal.Signals) -> None:
        # A process may fork between the listing and its signal.
        signalled: set[str] = set()
        while processes := set(run("ip", "netns", "pids", self.name).split()) - signalled:
            for process in processes:
                with suppress(ProcessLookupError):
                    os.kill(int(process), number)
            signalled |= processes


@contextmanager
def dropping(matches: Sequence[str]) -> Iterator[None]:
    """The bridge silently drops these packets."""
    run("nft", "; ".join(f"add rule bridge faults forward {match} drop" for match in matches))
    yield
    run("nft", "flush chain bridge faults forward")


def create_hosts(names: Sequence[str]) -> dict[str, Host]:
    """Gives the hosts the addresses from 10.0.0.2 on. This process is 10.0.0.1."""
    if os.getppid() != 1 or "switch" in run("ip", "link") or run("ip", "route"):
        raise Failure("this needs namespaces of its own: run .ci/parts/cluster")

    LOGS.mkdir(parents=True, exist_ok=True)
    for name in names:
        (LOGS / f"{name}.log").unlink(missing_ok=True)
    for folder in ("/run", "/dev/shm"):
        run("mount", "-t", "tmpfs", "tmpfs", folder)
    Path("/run/postgresql").mkdir()
    shutil.chown("/run/postgresql", "postgres")

    run("ip", "link", "add", "name", "switch", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", "10.0.0.1/24", "dev", "switch")
    run("nft", "add table bridge faults; add chain bridge faults forward { type filter hook forward priority 0; }")
    hosts = {name: Host(name, f"10.0.0.{number}") for number, name in enumerate(names, start=2)}

    addresses = DISKS / "hosts"
    addresses.write_text("127.0.0.1 localhost\n" + "".join(f"{host.address} {host.name}\n" for host in hosts.values()))
    run("mount", "--bind", str(addresses), "/etc/hosts")
    return hosts
