import os
import sys
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

from esker._errors import Error
from esker._worker import become_worker
from esker.django.management._backend import find_backend
from esker.django.worker import BACKEND

FLAGS = {
    "processes": "The number of processes, each of which runs one task at a time. Default: 4.",
    "grace": "The time in which running tasks may finish at a stop. Default: 20s.",
    "metrics": "Serve /metrics for Prometheus, /healthz and /readyz on this address and port.",
}


class Command(BaseCommand):
    help = "Runs the tasks of a backend of Esker."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("--backend", default="default", help="The backend's alias in TASKS.")
        for name, text in FLAGS.items():
            parser.add_argument(f"--{name}", help=text)
        parser.add_argument("--queue", action="append", default=[], help="Work only on this queue. Repeatable.")
        parser.add_argument("--exclude-queue", action="append", default=[], help="Skip this queue. Repeatable.")

    def handle(self, **options: Any) -> None:
        backend = find_backend(options["backend"])
        # The processes do not start from manage.py.
        os.environ |= {BACKEND: backend.alias, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        flags = [f"--{name}={options[name]}" for name in FLAGS if options[name]]
        flags += [f"--queue={name}" for name in options["queue"]]
        flags += [f"--exclude-queue={name}" for name in options["exclude_queue"]]
        try:
            become_worker(backend.app(), "esker.django.worker:app", flags)
        except Error as error:
            raise CommandError(error) from None
