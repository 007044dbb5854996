"""The app of the processes of `manage.py esker_worker`."""

import os

import django

from .._app import App

BACKEND = "DJANGO_ESKER_BACKEND"


def app() -> App:
    django.setup()
    from .backend import backends

    return next(backend for backend in backends() if backend.alias == os.environ[BACKEND]).app()
