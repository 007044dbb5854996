"""The five interfaces, and the processes that call them."""

import json
import re
import select
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import harness
import job_scripts

FOLDER = Path(__file__).parent
DRIVERS = FOLDER / "drivers"
PYTHON = harness.ROOT / "target/packages/bin/python"
RUST = "Rust"
COMMANDS = "commands"
SOURCES = {
    RUST: sorted(FOLDER.glob("rust/src/*.rs")),
    "Python": [DRIVERS / "with_python.py", DRIVERS / "python_worker.py"],
    "Node": [DRIVERS / "with_node.mjs", DRIVERS / "node_worker.mjs"],
    "SQL": [DRIVERS / "with_sql.py"],
    COMMANDS: [DRIVERS / "with_commands.py"],
}
WORKER_COMMANDS = {"run": "queue work plain --exec true", "fire_schedules": "schedule run"}
TIMEOUT_SECONDS = 60
Call = dict[str, Any]
EMPTY_CALL: Call = {
    "group": "fixtures",
    "name": "jobs",
    "names": [],
    "item": "",
    "id": 0,
    "token": 0,
    "count": 1,
    "text": "x" * 100,
    "options": [{}],
}


class CallFailed(Exception):
    pass


@cache
def source(interface: str) -> str:
    return "".join(path.read_text() for path in SOURCES[interface])


@cache
def operations(interface: str, engine: str) -> list[str]:
    """The keys of a driver's table. `enqueue/in` is a variant of `enqueue`, and runs in the same cases."""
    if interface == RUST:
        modules = [FOLDER / f"rust/src/{name}.rs" for name in ("jobs", "streams", "locks_and_schedules")]
        return re.findall(r'"([a-z_/]+)" =>', "".join(path.read_text() for path in modules))
    table = "COMMANDS|OPERATIONS" if interface != "SQL" else "POSTGRES" if engine == harness.POSTGRES else "SQLITE"
    bodies = re.findall(rf"\b(?:{table})(?:: \w+)? = \{{(.*?)\n\}}", SOURCES[interface][0].read_text(), re.DOTALL)
    return re.findall(r"""^ +["']([a-z_/]+)["']:""", "".join(bodies), re.MULTILINE)


@dataclass(frozen=True)
class Driver:
    script: job_scripts.Script

    def read(self) -> dict[str, Any]:
        output = self.script.process.stdout
        assert output
        if not select.select([output], [], [], TIMEOUT_SECONDS)[0]:
            raise CallFailed(f"no answer after {TIMEOUT_SECONDS} s")
        if not (line := output.readline()):
            raise CallFailed("the driver has ended")
        reply: dict[str, Any] = json.loads(line)
        if "error" in reply:
            raise CallFailed(reply["error"])
        return reply

    def send(self, operation: str, **arguments: object) -> dict[str, Any]:
        line = json.dumps(EMPTY_CALL | arguments | {"operation": operation})
        try:
            print(line, file=self.script.process.stdin, flush=True)
        except BrokenPipeError:
            raise CallFailed("the driver has ended") from None
        return self.read()

    def call(self, operation: str, **arguments: object) -> Any:
        return self.send(operation, **arguments)["result"]


@dataclass(frozen=True)
class Programs:
    """Starts the drivers and workers."""

    rust_driver: Path
    variables: Mapping[str, str]

    @property
    def esker(self) -> Path:
        return Path(self.variables["ESKER_PROGRAM"])

    @contextmanager
    def driver(self, interface: str, url: str) -> Iterator[Driver]:
        command: Sequence[object] = [self.rust_driver]
        if interface != RUST:
            command = [{"Node": "node", COMMANDS: sys.executable}.get(interface, PYTHON), SOURCES[interface][0]]
        with job_scripts.launch([*command, url], {**self.variables, "GROWTH_STORE": url}) as script:
            driver = Driver(script)
            driver.read()
            yield driver

    @contextmanager
    def worker(self, interface: str, url: str, operation: str, declared: Mapping[str, int]) -> Iterator[Driver]:
        """`declared` has the numbers of further idle queues and consumers."""
        command: Sequence[object] = [self.rust_driver, url, "work"]
        if interface == COMMANDS:
            command = [self.esker, "--store", url, *WORKER_COMMANDS[operation].split()]
        elif interface != RUST:
            command = ["node" if interface == "Node" else PYTHON, SOURCES[interface][1]]
        counts = {f"GROWTH_{kind.upper()}": str(declared.get(kind, 0)) for kind in ("queues", "consumers")}
        variables = {**self.variables, **counts, "GROWTH_STORE": url, "ESKER_LOG_LEVEL": "error"}
        with job_scripts.launch(command, variables) as script:
            yield Driver(script)
