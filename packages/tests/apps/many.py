"""An app with many tasks. Each job notes its start, and waits for the file `go` unless it is short."""

import os
import signal
import time
from pathlib import Path

import esker

app = esker.App(os.environ["DATABASE_URL"])


def log(line):
    with open("log", "a") as file:
        file.write(f"{line}\n")


def work(name, dies=False):
    try:
        log(name)
        if dies:
            Path("slow-start").touch()
            os.kill(os.getpid(), signal.SIGKILL)
        while name != "short" and not Path("go").exists():
            time.sleep(0.02)
    except esker.Interrupted:
        if name == "long":
            log("interrupted")
        raise


for number in range(30):
    app.task(name=f"task{number}")(work)

while Path("slow-start").exists():
    Path("starting").touch()
    time.sleep(0.02)

if __name__ == "__main__":
    app.work()
