import os
from datetime import UTC, datetime
from decimal import Decimal
from uuid import uuid4

import customer_jobs
import uvicorn
from database import Order, request_session
from fastapi import FastAPI, HTTPException
from returns import take_back
from tasks import Payment, checkout

api = FastAPI()
api.include_router(customer_jobs.router)


@api.get("/health")
async def health() -> str:
    return "ok"


@api.post("/orders/{order}", status_code=201)
async def place_order(order: int, rollback: bool = False) -> int:
    payment = Payment(key=uuid4(), amount=Decimal("9.90"), placed_at=datetime.now(UTC))
    try:
        request_session.add(Order(id=order))
        job = await checkout.using(request_session).aenqueue(order, payment)
        if rollback:
            raise HTTPException(409)
        await request_session.commit()
    finally:
        await request_session.remove()
    return job.id


@api.post("/returns/{order}", status_code=201)
async def return_order(order: int) -> int:
    return (await take_back.aenqueue(order)).id


if __name__ == "__main__":
    uvicorn.run(api, host="127.0.0.1", port=int(os.environ["PORT"]), access_log=False)
