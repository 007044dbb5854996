"""Runs the measured programs: Esker, a temporary PostgreSQL server, and another relay."""

import argparse
import ctypes
import json
import mmap
import os
import platform
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

ROOT = Path(__file__).resolve().parent.parent
SQLITE = "SQLite"
POSTGRES = "PostgreSQL"
# The user's own settings would change the figures, or point a benchmark at a real store.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("ESKER_", "PG"))}


def options(description: str | None) -> argparse.ArgumentParser:
    """The options that both commands have."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--program", type=Path, help="the program to measure [default: a new release build]")
    parser.add_argument("--folder", type=Path, default=Path("/var/tmp"), help="a folder on the disk to measure")
    parser.add_argument("--root", type=Path, default=ROOT, help="the checkout whose pages are rewritten")
    return parser


def run(*command: object, cwd: Path = ROOT) -> str:
    """Runs a command and returns its output. A failure ends this program."""
    words = [str(word) for word in command]
    print(f"{time.strftime('%T')} {shlex.join(words)}", file=sys.stderr)
    try:
        done = subprocess.run(words, cwd=cwd, env=ENVIRONMENT, capture_output=True, text=True, check=False)
    except OSError as error:
        sys.exit(f"cannot run {words[0]}: {error.strerror}")
    if done.returncode != 0:
        sys.exit(f"{done.stdout}{done.stderr}that command failed; no page was changed")
    return done.stdout


def build(program: Path | None) -> Path:
    if program:
        return program.resolve()
    messages = run("cargo", "build", "--release", "--locked", "--message-format=json-render-diagnostics")
    paths = [json.loads(line).get("executable") for line in messages.splitlines()]
    return Path(next(path for path in paths if path))


@contextmanager
def scratch(parent: Path) -> Iterator[Path]:
    """A temporary folder, which is removed even after SIGTERM."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if not parent.is_dir():
        sys.exit(f"{parent} is not a folder; name another with --folder")
    with tempfile.TemporaryDirectory(prefix="esker-benchmarks.", dir=parent.resolve()) as folder:
        # The PostgreSQL server may run as another user.
        os.chmod(folder, 0o711)
        yield Path(folder)


@contextmanager
def time_limit(name: str, seconds: int) -> Iterator[None]:
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"{name}: not finished after {seconds} s"))
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)


def describe_machine(folder: Path) -> str:
    processor = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = run("df", "--output=fstype", folder).split()[-1]
    cores = len(os.sched_getaffinity(0))
    name = processor[1] if processor else platform.machine()
    return f"{cores} cores ({name}), {memory:.0f} GiB of memory and {file_system}"


@dataclass(frozen=True)
class Store:
    """A store of Esker's. Its search index is in the folder."""

    program: Path
    folder: Path
    url: str

    def run(self, *arguments: object) -> Any:
        return json.loads(run(self.program, *arguments, "--store", self.url, "--json", cwd=self.folder))

    def bench(self, relay: "Relay", *arguments: object) -> Any:
        """Runs a benchmark against a running relay."""
        return json.loads(run(self.program, "bench", *arguments, "--url", relay.url, "--json", cwd=self.folder))

    def seconds(self, *arguments: object) -> float:
        """Runs a command, and returns its duration."""
        start = time.monotonic()
        self.run(*arguments)
        return time.monotonic() - start

    def vacuum(self) -> None:
        """Does what autovacuum would do soon after an import."""
        if self.url.startswith("postgres://"):
            run(postgres_program("psql"), "-Xqc", "VACUUM ANALYZE", self.url)


@contextmanager
def new_store(program: Path, parent: Path, server: str | None) -> Iterator[Store]:
    """An empty store: a database on the server, or else a SQLite file."""
    with scratch(parent) as folder:
        if not server:
            yield Store(program, folder, "esker.db")
            return
        name = f"bench_{time.time_ns()}"
        run(postgres_program("psql"), "-Xqc", f"CREATE DATABASE {name}", f"{server}/postgres")
        yield Store(program, folder, f"{server}/{name}")
        run(postgres_program("psql"), "-Xqc", f"DROP DATABASE {name} (FORCE)", f"{server}/postgres")


def cpu_ms(pids: list[int]) -> float:
    times = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13] for pid in pids]
    return 1000 * sum(int(user) + int(system) for user, system in times) / os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True)
class Relay:
    """A running relay."""

    url: str
    pid: int

    @property
    def folder(self) -> Path:
        return Path(f"/proc/{self.pid}/cwd").resolve()

    def wait_until_idle(self) -> None:
        """Waits for the end of work in the background, such as a merge of the search index."""
        for _ in range(300):
            before = cpu_ms([self.pid])
            time.sleep(2)
            if cpu_ms([self.pid]) - before < 100:
                return
        sys.exit(f"the relay at {self.url} is still busy after ten minutes")


@contextmanager
def serve(store: Store, *settings: str) -> Iterator[Relay]:
    """Runs `esker serve` on a free port."""
    options = ["--store", store.url, "--listen", "127.0.0.1:0", "-s", "log.level=error", *settings]
    command = [str(store.program), "serve", *options]
    with subprocess.Popen(command, cwd=store.folder, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            url = re.search(r"ws://[\d.:]+", process.stdout.readline())
            if not url:
                sys.exit("the relay did not start")
            yield Relay(url[0], process.pid)
        finally:
            process.terminate()


@contextmanager
def cached(*folders: Path) -> Iterator[None]:
    """Keeps the stores in these folders in the system's cache. Some virtual machines evict idle pages within minutes."""
    paths = [path for folder in folders for path in folder.rglob("*") if path.is_file() and path.suffix != ".jsonl"]
    libc = ctypes.CDLL(None)
    mcl_current = 1
    with ExitStack() as stack:
        for path in paths:
            # A running store can remove its files, and an empty file cannot be mapped.
            with suppress(FileNotFoundError, ValueError), path.open("rb") as file:
                stack.enter_context(mmap.mmap(file.fileno(), 0, mmap.MAP_SHARED | mmap.MAP_POPULATE, mmap.PROT_READ))
        if libc.mlockall(mcl_current) != 0:
            print("the stores were read, but may leave the system's cache: `ulimit -l` is too low", file=sys.stderr)
        stack.callback(libc.munlockall)
        yield


def postgres_program(name: str) -> Path:
    """Finds one of PostgreSQL's programs. Debian keeps most of them out of the PATH."""
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    initdb = shutil.which("initdb") or (installed[-1] if installed else None)
    if not initdb:
        sys.exit("initdb was not found: install PostgreSQL")
    return Path(initdb).resolve().with_name(name)


def postgres_version() -> str:
    return run(postgres_program("postgres"), "--version").split()[2]


@contextmanager
def postgres(parent: Path, *settings: str, standby_of: str | None = None) -> Iterator[str]:
    """Starts a server with these settings, and yields its URL without a database. It can be another's standby."""
    with scratch(parent) as folder, socket.socket() as probe:
        # PostgreSQL refuses to run as root.
        as_user = []
        if os.geteuid() == 0:
            as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
            shutil.chown(folder, "postgres")
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
        probe.close()
        if standby_of:
            backup = [*as_user, postgres_program("pg_basebackup"), "-D", "data"]
            run(*backup, "--dbname", standby_of, "--write-recovery-conf", "--checkpoint=fast", cwd=folder)
        else:
            initdb = [*as_user, postgres_program("initdb"), "-D", "data"]
            run(*initdb, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", cwd=folder)
        control = [*as_user, postgres_program("pg_ctl"), "-D", "data"]
        own = (f"port={port}", "listen_addresses=127.0.0.1", "unix_socket_directories=")
        flags = " ".join(f"-c {setting}" for setting in (*own, *settings))
        run(*control, "start", "-l", "log", "-o", flags, cwd=folder)
        try:
            yield f"postgres://postgres@127.0.0.1:{port}"
        finally:
            run(*control, "stop", "-m", "immediate", cwd=folder)


def server_cpu_ms(server: str) -> float:
    """The CPU time of a PostgreSQL server's processes, including those that have ended."""
    ask = [str(postgres_program("psql")), "-XAtc", "SELECT pg_read_file('postmaster.pid')", server]
    pid = int(subprocess.check_output(ask, env=ENVIRONMENT).split()[0])
    while True:
        # A process may end between these reads.
        with suppress(FileNotFoundError, ProcessLookupError):
            ended = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[13:15]
            running = map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
            return cpu_ms([pid, *running]) + 1000 * sum(map(int, ended)) / os.sysconf("SC_CLK_TCK")


def wait_for_idle_server(server: str) -> None:
    """Waits for the end of the queries that a relay makes after its start, and of vacuums."""
    for _ in range(200):
        before = server_cpu_ms(server)
        time.sleep(3)
        if server_cpu_ms(server) - before < 50:
            return
    sys.exit("the PostgreSQL server is still busy after ten minutes")


def is_listening(url: str) -> bool:
    address = urlsplit(url)
    try:
        socket.create_connection((address.hostname, address.port or 80), timeout=1).close()
    except OSError:
        return False
    return True


@contextmanager
def peer(parent: Path, url: str, command: str, start_seconds: float = 60) -> Iterator[int]:
    """Starts another relay in an empty folder, and yields its process id."""
    if is_listening(url):
        sys.exit(f"{url} is in use already, and would be filled with generated events; choose another port")
    with scratch(parent) as folder, (folder / "log").open("w") as log:
        process = subprocess.Popen(command, shell=True, cwd=folder, stdout=log, stderr=log, start_new_session=True)
        try:
            deadline = time.monotonic() + start_seconds
            while not is_listening(url):
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{(folder / 'log').read_text()}the peer does not listen on {url}")
                time.sleep(0.1)
            yield process.pid
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
