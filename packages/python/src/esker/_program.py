"""Finds and runs the package's program: `esker` or `esker-jobs`."""

import os
import subprocess
from functools import cache

from ._errors import Error

WORKER = "ESKER_WORKER"
"""Esker sets this variable for the processes of a worker."""


@cache
def find() -> str:
    """The program of this package's wheel, whatever PATH is. ESKER_PROGRAM names another."""
    if named := os.environ.get("ESKER_PROGRAM"):
        return named
    from importlib import metadata

    try:
        files = metadata.files("esker") or []
    except metadata.PackageNotFoundError:
        files = []
    for file in files:
        if file.name.removesuffix(".exe") in ("esker", "esker-jobs") and os.path.isfile(path := str(file.locate())):
            return os.path.normpath(path)
    raise Error("the program `esker` was not found: install the package, or name it in ESKER_PROGRAM")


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
