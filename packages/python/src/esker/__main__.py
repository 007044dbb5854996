"""`python -m esker worker MODULE`. Other commands go to the package's program."""

import os
import signal
import sys
from contextlib import closing

from . import _program, _worker
from ._errors import Error

USAGE = """usage: python -m esker worker MODULE[:APP] [--processes N] [--grace DURATION] [--metrics ADDRESS]
           [--queue NAME]... [--exclude-queue NAME]...
       python -m esker remove-undeclared MODULE[:APP]

`worker` runs the tasks of an app. `remove-undeclared` removes the schedules and settings that they no longer have.
MODULE may also be a file, and APP is `app` by default.
Other commands, such as `dashboard`, are those of the package's program."""


def main(arguments: list[str]) -> None:
    match arguments:
        case ["process", target, *command_line]:
            sys.argv = command_line or sys.argv
            _worker.serve(target)
        case ["worker", target, *flags] if not target.startswith("-"):
            if os.getpid() == 1:
                # Without a handler, a container's first process would miss a stop while it imports the app.
                signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
            _worker.become_worker(_worker.load(target), target, flags)
        case ["remove-undeclared", target] if not target.startswith("-"):
            with closing(_worker.load(target)) as app:
                for entry in app.remove_undeclared():
                    print(f"removed {entry}")
        case [] | ["worker" | "remove-undeclared", *_]:
            sys.exit(USAGE)
        case _:
            program = _program.find()
            os.execv(program, [program, *arguments])


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except Error as error:
        sys.exit(f"error: {error}")
