"""Fails if a name of the latest release is gone, unless the changelog's table of breaks has it (REL-07).

    check.py RECORD [CHANGELOG] < NAMES

Each line of the file RECORD and of the input begins with a name, as a user writes it. Details can follow.
With ESKER_TEST_NAMES=record, the input becomes the record.
"""

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

CHANGELOG = Path(__file__).resolve().parents[2] / "CHANGELOG.md"
# A break can leave out the modules of Rust, Python's package and PostgreSQL's schema.
OPTIONAL_PREFIX = r"(?:[a-z_0-9]+::|esker\.)*"


def breaks(changelog: str) -> Iterator[str]:
    """The names in backticks in the column `old form`, in the newest section."""
    section = changelog.split("\n## ")[1]
    table = section.partition("\n| old form |")[2].partition("\n\n")[0]
    for cell in re.findall(r"^\|((?:\\\||[^|])*)", table, re.MULTILINE):
        for code in re.findall("`([^`]+)`", cell):
            yield from names_in(code)


def names_in(code: str) -> list[str]:
    """`Server::{bind, on}` has two names, and `Server::bind(address)` has one."""
    if group := re.fullmatch(r"(.*?(?:::|\.))\{(.*)\}", code):
        return [name for member in group[2].split(",") for name in names_in(group[1] + member.strip())]
    # The bare word would cover every command, and the whole Python package.
    return [] if code == "esker" else [re.sub(r"(?<=\w)[(<].*", "", code)]


def covers(name: str, line: str) -> bool:
    """Whether the line is about this name or one of its members."""
    return name in line and re.match(rf"{OPTIONAL_PREFIX}{re.escape(name)}(?![\w-])", line) is not None


def main(record: Path, changelog: Path = CHANGELOG) -> int:
    found = set(sys.stdin.read().splitlines())
    if not found:
        sys.exit(f"no names were found to compare with {record}")
    if os.environ.get("ESKER_TEST_NAMES") == "record":
        record.write_text("".join(f"{line}\n" for line in sorted(found)))
        return 0

    accepted = list(breaks(changelog.read_text()))
    gone = set(record.read_text().splitlines()) - found
    unlisted = [line for line in sorted(gone) if not any(covers(name, line) for name in accepted)]
    if not unlisted:
        return 0

    print(f"These names of {record} are gone. Restore them, or add them to the table of breaks in {changelog}:")
    for line in unlisted:
        if not any(owner != line and covers(owner, line) for owner in unlisted):
            print(f"| `{line}` | | |")
    return 1


if __name__ == "__main__":
    sys.exit(main(*map(Path, sys.argv[1:])))
