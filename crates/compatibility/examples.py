"""Prints a digest of each page in `examples`, so that check.py notices an edit (REL-06).

With --record, it first replaces those pages with the examples of today's user docs.
"""

import hashlib
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

EXAMPLES = Path(__file__).resolve().parent / "examples"
ROOT = EXAMPLES.parents[2]
# The pages whose examples run as tests.
PAGES = [
    "README.md",
    "adapters/*/README.md",
    "adapters/coord/*/README.md",
    "crates/*/front/README.md",
    "crates/coord/dashboard/README.md",
    "crates/relay/README.md",
    "docs/event-store/*.md",
    "docs/jobs/*.md",
    "docs/reference/sql.md",
]
LANGUAGES = {"rust", "python", "js", "sql", "output"}


def examples_in(page: str) -> Iterator[str]:
    """The blocks of code and output. Their headings stay, because an output belongs to the code in its section."""
    heading = []
    for part in re.finditer(r"^#[^\n]*|^ *```(\w*).*?^ *```", page, re.MULTILINE | re.DOTALL):
        if part[1] is None:
            heading = [part[0]]
        elif part[1] in LANGUAGES:
            yield from [*heading, part[0]]
            heading = []


def record() -> None:
    shutil.rmtree(EXAMPLES, ignore_errors=True)
    for page in (page for pattern in PAGES for page in ROOT.glob(pattern)):
        if parts := list(examples_in(page.read_text())):
            copy = EXAMPLES / page.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_text("\n\n".join(parts) + "\n")


if __name__ == "__main__":
    if "--record" in sys.argv:
        record()
    for file in EXAMPLES.rglob("*.md"):
        print(file.relative_to(EXAMPLES), "with the examples", hashlib.sha256(file.read_bytes()).hexdigest()[:12])
