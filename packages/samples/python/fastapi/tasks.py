"""The 20 tasks of an order, and an export that a customer requests."""

import functools
from collections.abc import Awaitable, Callable
from datetime import datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import esker
import returns  # noqa: F401 - the worker needs its tasks
from database import Effect, app, sessions
from pydantic import BaseModel
from sqlalchemy.ext.asyncio import AsyncSession

RETRIES: esker.JobOptions = {"max_attempts": 20, "backoff_base_s": 1, "visibility_timeout_s": 10}

NOTIFICATIONS = [
    f"{channel}_{event}"
    for channel in ("mail", "text", "push", "webhook")
    for event in ("confirmation", "invoice", "tracking", "review")
]


class Payment(BaseModel):
    key: UUID
    amount: Decimal
    placed_at: datetime


def transactional(function: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Injects a session, whose transaction also finishes the job."""

    @functools.wraps(function)
    async def wrapper(*args: Any, **kwargs: Any) -> None:
        async with sessions.begin() as session:
            await function(session, *args, **kwargs)
            await esker.async_job().ack_in(session)

    return wrapper


def declined_card() -> None:
    raise esker.Fail("the card was declined")


@app.workflow(**RETRIES, keep_done=3600)
async def checkout(order: int, payment: Payment) -> Decimal:
    job = esker.async_job()
    try:
        await job.step("card", declined_card)
    except esker.StepError:
        await job.step("wallet", lambda: payment.key.hex)
    if not await job.saved("paid"):
        async with sessions.begin() as session:
            session.add(Effect(order_id=order, task="checkout"))
            await job.save_in(session, "paid")
    await job.spawn("stock", reserve_stock, [{"order": order}])
    await job.join("stock")
    await job.sleep("settle", 1)
    return payment.amount


@app.task(**RETRIES, concurrency=4)
@transactional
async def reserve_stock(session: AsyncSession, order: int) -> None:
    session.add(Effect(order_id=order, task="reserve_stock"))
    await book_carrier.using(session, priority=5).aenqueue(order)


@app.task(**RETRIES, timeout=60)
@transactional
async def book_carrier(session: AsyncSession, order: int) -> None:
    session.add(Effect(order_id=order, task="book_carrier"))
    await ship.using(session).aenqueue(order)
    if esker.async_job().attempt == 1:
        raise esker.Retry("the carrier is busy", delay=0)


@app.task(**RETRIES)
@transactional
async def ship(session: AsyncSession, order: int) -> None:
    session.add(Effect(order_id=order, task="ship"))
    for notification in notifications:
        await notification.using(session).aenqueue(order)


@app.task(**RETRIES, keep_done=86_400)
async def export_orders(title: str) -> None:
    await esker.async_job().report("complete")


def notification_task(name: str) -> esker.Task[..., Any]:
    @app.task(**RETRIES, name=name)
    @transactional
    async def notify(session: AsyncSession, order: int) -> None:
        session.add(Effect(order_id=order, task=name))

    return notify


notifications = [notification_task(name) for name in NOTIFICATIONS]
