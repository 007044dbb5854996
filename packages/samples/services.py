"""What runs during a scenario: a PostgreSQL server, the releases of an app, and its customers."""

import contextlib
import http.client
import itertools
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any

import psycopg
from environments import Sample

# Seconds. Only a test that fails waits so long.
TIMEOUT = int(os.environ.get("ESKER_TEST_PATIENCE", "180"))
POLL_INTERVAL = 0.1


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def query(url: str, statement: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement)
        return [] if cursor.description is None else cursor.fetchall()


def wait_until(condition: Callable[[], object], check: Callable[[], None] = lambda: None) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        check()
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(POLL_INTERVAL)


class Postgres:
    """A server in a temporary folder."""

    def __init__(self) -> None:
        self._folder = tempfile.mkdtemp()
        self._port = free_port()
        # PostgreSQL refuses to run as root.
        self._user = "nobody" if os.getuid() == 0 else None
        if self._user:
            shutil.chown(self._folder, self._user)
        self._run("initdb", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync")
        self.start()

    def create_database(self) -> str:
        server = f"postgresql://postgres@127.0.0.1:{self._port}"
        name = f"sample_{uuid.uuid4().hex}"
        query(f"{server}/postgres", f"CREATE DATABASE {name}")
        return f"{server}/{name}"

    def start(self) -> None:
        settings = f"-h 127.0.0.1 -p {self._port} -k {self._folder} -c fsync=off -c max_connections=300"
        self._run("pg_ctl", "start", "--log=log", f"--timeout={TIMEOUT}", "-o", settings)

    def crash(self) -> None:
        self._run("pg_ctl", "stop", "--mode=immediate")

    def close(self) -> None:
        self.crash()
        shutil.rmtree(self._folder)

    def _run(self, *command: str) -> None:
        subprocess.run(
            [*command, "-D", "data"], cwd=self._folder, user=self._user, stdout=subprocess.DEVNULL, check=True
        )


class Release:
    """The web server and the worker of one deploy."""

    def __init__(self, sample: Sample, url: str, name: str) -> None:
        self._port = free_port()
        environment = sample.environment | {"DATABASE_URL": url, "PORT": str(self._port), "RELEASE": name}
        self._processes = {
            role: subprocess.Popen(sample.manifest[role], cwd=sample.folder, env=environment, start_new_session=True)
            for role in ("web", "worker")
            if role in sample.manifest
        }

    def request(self, method: str, path: str) -> int:
        """Returns the status, or 0 if there is no response."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=TIMEOUT)) as connection:
            try:
                connection.request(method, path)
                return connection.getresponse().status
            except (OSError, http.client.HTTPException):
                return 0

    def run_until(self, condition: Callable[[], object]) -> None:
        wait_until(condition, self._check_alive)

    def stop(self) -> None:
        self._check_alive()
        for process in self._processes.values():
            process.terminate()
        for role, process in self._processes.items():
            code = process.wait(TIMEOUT)
            is_terminated = code in (-signal.SIGTERM, 128 + signal.SIGTERM)
            assert code == 0 or (role == "web" and is_terminated), f"the {role} process exited with {code}"

    def close(self) -> None:
        for process in self._processes.values():
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def _check_alive(self) -> None:
        for role, process in self._processes.items():
            assert process.poll() is None, f"the {role} process exited with {process.returncode}"


class Load:
    """Places orders, and has every fourth one rolled back. It pauses while `is_saturated`, so slow machines can catch up."""

    def __init__(self, release: Release, is_saturated: Callable[[], bool]) -> None:
        self.release = release
        self.accepted: list[int] = []
        self.rolled_back: list[int] = []
        self.failed: list[int] = []
        self._is_saturated = is_saturated
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._place_orders)
        self._thread.start()

    def wait_for_orders(self, count: int) -> None:
        total = len(self.accepted) + count
        self.release.run_until(lambda: len(self.accepted) >= total)

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()

    def _place_orders(self) -> None:
        orders = itertools.count(1)
        while not self._stopped.wait(POLL_INTERVAL):
            if self._is_saturated():
                continue
            order = next(orders)
            rolls_back = order % 4 == 0
            status = self.release.request("POST", f"/orders/{order}{'?rollback=1' if rolls_back else ''}")
            if rolls_back and status == http.HTTPStatus.CONFLICT:
                self.rolled_back.append(order)
            elif not rolls_back and 200 <= status < 300:
                self.accepted.append(order)
            else:
                self.failed.append(order)
