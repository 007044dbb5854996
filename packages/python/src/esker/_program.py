"""Finds and runs the package's program: `esker` or `esker-jobs`."""

import os
import site
import subprocess
from functools import cache
from pathlib import Path

from ._errors import Error

WORKER = "ESKER_WORKER"
"""Esker sets this variable for the processes of a worker."""

ROOT = Path(__file__).absolute().parents[1]
"""The folder or zip file that contains the package."""


@cache
def find() -> str:
    """The program of this package's wheel, whatever PATH is. ESKER_PROGRAM names another."""
    if named := os.environ.get("ESKER_PROGRAM"):
        return named
    # The search needs modules that are slow to import.
    from ._installation import find_program

    return find_program(ROOT)


def import_path() -> dict[str, str]:
    """The variable with which a new interpreter finds this package, if the app has added it to `sys.path`."""
    given = os.environ.get("PYTHONPATH", "")
    if str(ROOT) in [*site.getsitepackages(), site.getusersitepackages(), *given.split(os.pathsep)]:
        return {}
    return {"PYTHONPATH": os.pathsep.join(filter(None, [given, str(ROOT)]))}


def environment(url: str) -> dict[str, str]:
    """The URL may have a password, so it is no argument."""
    return os.environ | {"ESKER_STORE": url}


def run(url: str, *arguments: str) -> str:
    """Runs a command on a store, and returns its output."""
    done = subprocess.run(
        [find(), *arguments], env=environment(url), capture_output=True, encoding="utf-8", check=False
    )
    if done.returncode:
        raise Error(done.stderr.strip())
    return done.stdout
