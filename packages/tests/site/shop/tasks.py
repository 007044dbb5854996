import esker
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django_tasks import task
from esker.django import options


@task(takes_context=True)
def found(context, name):
    job = esker.job()
    if not job.saved("group"):
        with transaction.atomic():
            Group.objects.create(name=name)
            job.save_in(connection, "group")
    job.sleep("rest", 1)
    return [context.attempt, Group.objects.count()]


@task
@options(idempotency_key_from=lambda order: f"receipt {order}" if order else None)
def receipt(order):
    return order


@task
@options(idempotency_key_from=lambda order: f"receipt {order}")
def archive(order):
    return order


@task(takes_context=True)
@options(idempotency_key_from=lambda order, language, copy: f"invoice {order} {language} {copy}")
def invoice(context, order=7, /, language="en", *, copy=False):
    return order


@task
@options(idempotency_key_from=lambda order, *notes, copy: f"label {order} {copy}")
def label(order=7, *notes, copy=False):
    return order


@task
async def count():
    return await esker.async_job().step("count", Group.objects.acount)


@task
def divide():
    return 1 / 0


def job_id(result):
    return result.task.get_backend().job_id(result.id)
