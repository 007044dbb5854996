"""A workflow whose second version has moved and renamed the step `charge`. renamed.mjs has one for Node."""

import os

import esker

DAY = 86_400

app = esker.App(os.environ["DATABASE_URL"])


def log(line):
    with open("log", "a") as file:
        file.write(f"{line}\n")


@app.workflow(name="orders", strict_replay=os.environ["STRICT"] == "1", keep_done=DAY)
def fulfil():
    job = esker.job()
    is_old = os.environ["VERSION"] == "1"
    job.step("reserve", int)
    if is_old:
        job.step("charge", log, "charge")
    job.step("book", int)
    job.wait("go", DAY)
    if not is_old:
        job.step("pay", log, "pay")


if __name__ == "__main__":
    app.work("--processes=1")
