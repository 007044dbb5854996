"""Gives each run its own scopes in Sentry, and reports its failure in them, if the app uses Sentry (WORK-43)."""

import contextlib
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ._middleware import JobInfo

if TYPE_CHECKING:
    from sentry_sdk import Scope

Scopes = tuple["Scope", "Scope"]
"""An isolation scope, and a current scope."""


def is_active() -> bool:
    """Versions before 2 have no isolation scopes."""
    sentry = sys.modules.get("sentry_sdk")
    return sentry is not None and hasattr(sentry, "isolation_scope") and sentry.is_initialized()


@contextlib.contextmanager
def run_scope(job: JobInfo) -> Iterator[None]:
    """The outermost middleware of a run."""
    with job_scope(job.queue, job.id), note_scopes(job):
        yield


@contextlib.contextmanager
def note_scopes(job: JobInfo) -> Iterator[None]:
    """The innermost middleware of a run, because the app's middleware may open further scopes."""
    import sentry_sdk

    job._run.sentry_scopes = (sentry_sdk.get_isolation_scope(), sentry_sdk.get_current_scope())
    yield


@contextlib.contextmanager
def job_scope(queue: str, job_id: int, of_run: Scopes | None = None) -> Iterator[None]:
    """Forks the scopes of a run, or else those of the app, and tags them with the job."""
    if not is_active():
        yield
        return
    import sentry_sdk
    from sentry_sdk.scope import use_isolation_scope, use_scope

    isolation, current = of_run or (sentry_sdk.get_isolation_scope(), sentry_sdk.get_current_scope())
    with use_isolation_scope(isolation.fork()) as scope, use_scope(current.fork()):
        if not of_run:
            # Sentry decides once for each trace whether to sample it.
            scope.set_new_propagation_context()
        scope.set_tag("esker.queue", queue)
        scope.set_tag("esker.job_id", str(job_id))
        yield
