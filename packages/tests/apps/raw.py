"""A worker without any package, written from docs/reference/protocol.md. Each payload has the lines with which to answer."""

import json
import os
import sys

link = os.fdopen(os.dup(0), "w")
hello = {"version": int(os.environ.get("VERSION", "1")), "capacity": 10, "queues": [{"name": "raw", "keep_done": 60}]}
print("r1", json.dumps({"hello": hello}), file=link, flush=True)
for line in sys.stdin:
    tag, text = line.split(" ", 1)
    [(kind, body)] = json.loads(text).items()
    with open("log", "a") as log:
        print(kind, file=log)
    answers = body["payload"]["lines"] if kind == "job" else ['TAG {"release":{}}'] if kind == "cancel" else []
    for answer in answers:
        print(answer.replace("TAG", tag), file=link, flush=True)
