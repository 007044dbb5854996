"""A page on which a customer sees and cancels their own jobs."""

from html import escape
from typing import Annotated
from urllib.parse import quote

import esker
from database import app
from fastapi import APIRouter, Depends, Header, HTTPException, Path, Query
from fastapi.responses import HTMLResponse, RedirectResponse
from tasks import export_orders

PAGE_SIZE = 20
JOBS_AT_ONCE = 2
LARGEST_ID = 2**63 - 1

CANCELLABLE = {task.name: task for task in [export_orders]}


def signed_in(x_customer: Annotated[str, Header(min_length=1, max_length=200)]) -> str:
    """Stands in for your login. Here, a proxy authenticates the customer and sets the header."""
    return x_customer


def refuse_other_sites(sec_fetch_site: Annotated[str, Header()] = "same-origin") -> None:
    if sec_fetch_site != "same-origin":
        raise HTTPException(403)


Customer = Annotated[str, Depends(signed_in)]
SAME_SITE = [Depends(refuse_other_sites)]

router = APIRouter()


@router.post("/exports", status_code=201, dependencies=SAME_SITE)
async def request_export(customer: Customer, title: str) -> int:
    return (await export_orders.using(tenant=customer, tenant_limit=JOBS_AT_ONCE).aenqueue(title)).id


@router.get("/jobs", response_class=HTMLResponse)
async def show_jobs(customer: Customer, after: Annotated[int | None, Query(ge=0, le=LARGEST_ID)] = None) -> str:
    page = await app.ajobs(tenant=customer, after=after, limit=PAGE_SIZE)
    counts = page.counts
    older = "" if page.next is None else f'<a href="/jobs?after={page.next}">Older jobs</a>'
    return f"""<!doctype html>
<html lang="en">
<title>Your jobs</title>
<h1>Jobs of {escape(customer)}</h1>
<p>{"At least " if counts.is_cut else ""}{counts.ready + counts.scheduled} waiting, {counts.running} running,
{counts.done} done, {counts.dead} failed</p>
<table>
<tr><th>Task<th>Title<th>State<th>Progress<th>
{"".join(map(row, page.jobs))}</table>
{older}
"""


@router.post("/jobs/{task}/{id}/cancel", dependencies=SAME_SITE)
async def cancel_job(customer: Customer, task: str, id: Annotated[int, Path(ge=1, le=LARGEST_ID)]) -> RedirectResponse:
    if task not in CANCELLABLE:
        raise HTTPException(404)
    job = CANCELLABLE[task].job(id)
    # Ids are easy to guess, so another customer's job must look like none at all.
    status = await job.astatus()
    if status is None or status.tenant != customer:
        raise HTTPException(404)
    await job.acancel()
    return RedirectResponse("/jobs", 303)


def row(job: esker.ListedJob) -> str:
    """Leaves out `last_error`, which has a traceback."""
    title = job.payload.get("title", "") if isinstance(job.payload, dict) else ""
    cells = "".join(f"<td>{escape(str(cell))}" for cell in (job.task, title, job.state, job.progress or ""))
    can_cancel = job.task in CANCELLABLE and job.state not in ("done", "dead")
    form = f'<form method="post" action="/jobs/{quote(job.task)}/{job.id}/cancel"><button>Cancel</button></form>'
    return f"<tr>{cells}<td>{form if can_cancel else ''}\n"
