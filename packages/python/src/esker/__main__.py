"""`python -m esker worker MODULE`. Other commands go to the package's program."""

import os
import sys

from . import _program, _worker
from ._errors import Error

USAGE = """usage: python -m esker worker MODULE[:APP] [--processes N] [--grace DURATION] [--metrics ADDRESS]

Runs the tasks of an app. MODULE may also be a file, and APP is `app` by default.
Other commands, such as `dashboard`, are those of the package's program."""


def main(arguments: list[str]) -> None:
    match arguments:
        case ["process", target, *command_line]:
            sys.argv = command_line or sys.argv
            _worker.serve(target)
        case ["worker", target, *flags] if not target.startswith("-"):
            _worker.become_worker(_worker.load(target), target, flags)
        case [] | ["worker", *_]:
            sys.exit(USAGE)
        case _:
            program = _program.find()
            os.execv(program, [program, *arguments])


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except Error as error:
        sys.exit(f"error: {error}")
