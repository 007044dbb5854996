"""Django's tasks, which before Django 6 are the package django-tasks."""

from importlib import import_module
from importlib.util import find_spec
from typing import Any

import django

PACKAGE = "django.tasks" if django.VERSION >= (6, 0) and not find_spec("django_tasks") else "django_tasks"


def part(name: str = "") -> Any:
    return import_module(f"{PACKAGE}.{name}" if name else PACKAGE)
