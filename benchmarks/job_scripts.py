"""Installs and runs the scripts in contenders/. Each takes `COMMAND URL JOBS TASKS STEPS TUNED`, where TUNED is 0 or 1.

fill      creates the tables, spreads the jobs over the tasks, and marks the last job of each task
work      runs jobs until it is killed; prints `first TIME` at the first job of a process, and `at TIME` at a marked one
ping      enqueues a marked job for each line of its input, and prints `at TIME` after the commit
bulk      enqueues the jobs twice, with one call each time, and prints `took SECONDS` for the second call
bulk-in   does the same in transactions of the app's own connection

Times are seconds of the monotonic clock.
With BENCHMARK_PROGRESS=N, a worker in Node also prints `progress TIME` after every N jobs.
"""

import hashlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import harness
from job_cells import Cell
from job_stores import Store

FOLDER = harness.ROOT / "benchmarks/contenders"
TOOLS = harness.ROOT / "target/contenders"
# These variables override a library's settings, and could point it at a real store. With the last, each process would
# compile Esker's package again, whereas pip has compiled the others.
OVERRIDES = ("CELERY_", "DBOS_", "GRAPHILE_", "DATABASE_URL", "PYTHONDONTWRITEBYTECODE")
ENVIRONMENT = {name: value for name, value in harness.ENVIRONMENT.items() if not name.startswith(OVERRIDES)}


def digest(files: Iterable[Path]) -> str:
    return hashlib.sha256(b"".join(file.read_bytes() for file in sorted(files))).hexdigest()[:16]


def install_python_peers(tools: Path, requirements: Path) -> None:
    """Creates a virtual environment, unless it has these requirements already."""
    stamp = tools / "requirements"
    if stamp.exists() and stamp.read_text() == digest([requirements]):
        return
    harness.run(sys.executable, "-m", "venv", tools)
    harness.run(tools / "bin/pip", "install", "--requirement", requirements)
    stamp.write_text(digest([requirements]))


def install_peers() -> None:
    install_python_peers(TOOLS, FOLDER / "requirements.txt")

    wanted = digest([FOLDER / "package.json"])
    stamp = TOOLS / "installed"
    if stamp.exists() and stamp.read_text() == wanted and (FOLDER / "node_modules").exists():
        return
    harness.run("npm", "install", "--no-package-lock", "--no-audit", cwd=FOLDER)
    stamp.write_text(wanted)


def compile_node_package(package: Path) -> Path:
    """Compiles each version of the sources once, outside their checkout, and returns the main module."""
    output = TOOLS / "node" / digest(package.glob("src/**/*.ts"))
    manifest = output / "package.json"
    if not manifest.exists():
        modules = harness.ROOT / "packages/node/node_modules"
        if not modules.exists():
            harness.run(harness.ROOT / "packages/install-tools")
        harness.run(modules / ".bin/tsc", "--project", package, "--outDir", output, "--typeRoots", modules / "@types")
        manifest.write_text((package / "package.json").read_text())
    return output / "index.js"


def python_variables(program: Path, checkout: Path) -> dict[str, str]:
    """The environment variables that make a script use this program, and the Python package of this checkout."""
    packages = checkout.resolve() / "packages"
    if not program.is_file():
        sys.exit(f"the program {program} was not found")
    if not (packages / "python/src/esker").is_dir():
        sys.exit(f"{checkout} is not a checkout with Esker's packages")
    return {"ESKER_PROGRAM": str(program.resolve()), "PYTHONPATH": str(packages / "python/src")}


def esker_variables(program: Path, checkout: Path) -> dict[str, str]:
    """Like `python_variables`, for both packages."""
    variables = python_variables(program, checkout)
    return variables | {"BENCHMARK_NODE_PACKAGE": compile_node_package(checkout.resolve() / "packages/node").as_uri()}


@dataclass(frozen=True)
class Script:
    """A running command of a contender."""

    process: subprocess.Popen[str]

    def read(self, label: str) -> float:
        """Waits for the next line with this label, and returns its number."""
        for line in self.process.stdout or ():
            if line.startswith(f"{label} "):
                return float(line.removeprefix(label))
        sys.exit(f"{self.process.args!r} has ended early")

    def megabytes(self, program: Path) -> tuple[float, float]:
        """The resident memory of Esker's program, and of the other processes from this one down."""
        sizes = {True: 0.0, False: 0.0}
        folders = [Path(f"/proc/{self.process.pid}")]
        for folder in folders:
            resident = int((folder / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
            sizes[(folder / "exe").resolve() == program] += resident / 1e6
            for children in folder.glob("task/*/children"):
                folders += [Path("/proc", child) for child in children.read_text().split()]
        return sizes[True], sizes[False]


def start(command: str, cell: Cell, store: Store, variables: dict[str, str]) -> AbstractContextManager[Script]:
    interpreter = TOOLS / "bin/python" if cell.contender.language == "Python" else "node"
    numbers = (cell.jobs, cell.workload.tasks, cell.workload.steps, int(cell.workload.tuned))
    return launch([interpreter, FOLDER / cell.contender.script, command, store.url, *numbers], variables)


@contextmanager
def launch(command: Iterable[object], variables: dict[str, str]) -> Iterator[Script]:
    """Runs a command, and kills its process group at the end."""
    with subprocess.Popen(
        [str(word) for word in command],
        cwd=FOLDER,
        # graphile-worker would otherwise log a line for each job.
        env=ENVIRONMENT | variables | {"NO_LOG_SUCCESS": "1"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            yield Script(process)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
