"""Finds the program wherever an installer or a bundle has put it (WORK-28)."""

import hashlib
import os
import stat
import tempfile
import zipfile
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from ._errors import Error

NAMES = [name + (".exe" if os.name == "nt" else "") for name in ("esker", "esker-jobs")]


def find_program(root: Path) -> str:
    """`root` is the folder or zip file that contains the package."""
    for file in _candidates(root):
        if not file.is_file():
            continue
        if isinstance(file, Path) and os.access(file, os.X_OK):
            return str(file.resolve())
        try:
            return str(_executable_copy(file.name, file.read_bytes()))
        except OSError as error:
            raise Error(f"{file} is not executable, and cannot be copied: {error}; use chmod, or set TMPDIR") from None
    raise Error(
        f"the program `esker` was not found: install the package, copy `esker` or `esker-jobs` into {root / 'bin'}, "
        "or name it in ESKER_PROGRAM"
    )


def _candidates(root: Path) -> Iterator[Path | zipfile.Path]:
    # `pip install --target` uses this folder, but records another.
    base = zipfile.Path(root) if root.is_file() else root
    yield from (base / "bin" / name for name in NAMES)

    # An editable installation keeps its record apart from the sources.
    installed = [*metadata.distributions(name="esker", path=[str(root)]), *metadata.distributions(name="esker")]
    for distribution in installed[:1]:
        yield from (Path(str(file.locate())) for file in distribution.files or [] if file.name in NAMES)

    # A slim image may lack the record.
    if root.match("lib*/python*/*-packages"):
        yield from (root.parents[2] / "bin" / name for name in NAMES)


def _executable_copy(name: str, content: bytes) -> Path:
    """A bundle is often read-only, so the copy goes into a temporary folder, which this user's processes share."""
    # On Windows, each user has their own temporary folder.
    user = os.geteuid() if os.name == "posix" else 0
    folder = Path(tempfile.gettempdir(), f"esker-{user}-{hashlib.sha256(content).hexdigest()[:16]}")
    folder.mkdir(mode=0o700, exist_ok=True)

    found = folder.lstat()
    if os.name == "posix" and (not stat.S_ISDIR(found.st_mode) or found.st_uid != user or found.st_mode & 0o022):
        raise PermissionError(f"other users can change {folder}")

    copy = folder / name
    if not copy.is_file() or copy.stat().st_size != len(content):
        with tempfile.TemporaryDirectory(dir=folder) as scratch:
            unfinished = Path(scratch, name)
            unfinished.write_bytes(content)
            unfinished.chmod(0o700)
            unfinished.replace(copy)
    if not os.access(copy, os.X_OK):
        raise PermissionError(f"programs cannot run in {folder}")
    return copy
