"""Tasks whose tenant and keys depend on their arguments. `ATTEMPTS` and `PRIORITY` stand for a deploy."""

import os

import esker
from django_tasks import task
from esker.django import options

runs: list[tuple[str | None, str | None, int]] = []


@task
@options(
    max_attempts=int(os.environ.get("ATTEMPTS", "2")),
    tenant_from=lambda customer: customer,
    tenant_limit=1,
    serial_key_from=lambda customer: f"user {customer}",
)
def export(customer: str | None = None) -> None:
    job = esker.job()
    runs.append((job.tenant, job.serial_key, job.max_attempts))


@task(queue_name="mails")
@options(serial_key_from=lambda customer: f"user {customer}", unique_key_from=lambda customer: customer)
def welcome(customer: str) -> None:
    runs.append(("welcome", esker.job().unique_key, 0))


@task(priority=int(os.environ.get("PRIORITY", "0")))
@options(idempotency_key_from=lambda: "once")
def bill() -> None:
    runs.append(("bill", None, 0))
