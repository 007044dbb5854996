"""Celery on Redis, without a result backend."""

from celery import Celery
from contender import COMMAND, URL, marks, started

app = Celery("bench", broker=URL)
app.conf.worker_redirect_stdouts = False
work = app.task(name="work")(started)

if COMMAND == "work":
    # Mingling only delays the start, by looking for other workers.
    app.worker_main(["--quiet", "worker", "--without-mingle"])
else:
    for mark in marks():
        work.delay(mark)
