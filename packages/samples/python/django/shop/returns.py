"""The code that changes in the deploy. Release 2 adds a task, and a step before the refund."""

import esker
from django.conf import settings
from django.tasks import task

from shop.models import Effect

IS_RELEASE_2 = settings.RELEASE == "2"


def record(order: int, name: str) -> None:
    Effect.objects.create(order_id=order, task=f"return.{name}", release=settings.RELEASE)


if IS_RELEASE_2:
    # Old workers serve this task's queue too.
    @task
    def restock(order: int) -> None:
        record(order, "restock")


@task(queue_name="returns")
def take_back(order: int) -> None:
    job = esker.job()
    if IS_RELEASE_2 and job.patched("restocking"):
        job.step("restock", lambda: restock.enqueue(order).id)
    job.step("refund", record, order, "refund")
    job.sleep("settle", 1)
    job.wait("confirmed", 86_400)
    job.step("close", record, order, "close")
