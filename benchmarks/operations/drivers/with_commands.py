"""Runs one command for each call. Its words are templates for the call's arguments."""

import http.client
import json
import os
import resource
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO
from urllib.parse import urlsplit

from serving import SPEC, URL, Call, serve

COMMANDS = {
    "enqueue": "queue enqueue {name} -",
    "enqueue_many": "queue enqueue {name} --lines",
    "status": "queue show {name} {id}",
    "steps": "queue show {name} {id}",
    "list_ready": "queue jobs {name} --state=ready",
    "list_dead": "queue dead {name}",
    "list_tenant": "queue jobs --tenant={item}",
    "list_key": "queue jobs --key={item}",
    "count_jobs": "queue jobs --count",
    "inspect": "queue list",
    "inspect/doctor": "doctor",
    "cancel": "queue cancel {name} {id}",
    "run_now": "queue run-now {name} {id}",
    "redrive": "queue redrive {name} {id}",
    "redrive_from": "queue redrive {name} {id} --from={item}",
    "redrive_all": "queue redrive {name} --all",
    "delete_dead": "queue purge {name} {id}",
    "purge": "queue purge {name}",
    "sweep": "queue sweep {name}",
    "pause_and_resume": "queue pause {name}; queue resume {name}",
    "configure": "queue configure {name} --keep-dead=1h",
    "signal": "queue signal {name} {id} {item}",
    "send": "queue send {name} {id} {item}",
    "publish": "stream publish {name} - --key={item}",
    "publish_many": "stream publish {name} --lines",
    "read": "stream read {name} --after={id} --limit={count}",
    "seek": "stream seek {name} {item} --after={id}",
    "seek/time": "stream seek {name} {item} --time=2100-01-01",
    "rewind": "stream rewind {name} {item}",
    "skip": "stream skip {name} {item} {id}",
    "pause_consumer": "stream pause {name} {item}; stream resume {name} {item}",
    "set_version": "stream set-version {name} {item} 2 --keep-offset",
    "delete_consumer": "stream delete-consumer {name} {item}",
    "trim": "stream trim {name} {id}",
    "trim/consumed": "stream trim {name} --consumed",
    "delete_stream": "stream delete {name}",
    "list_streams": "stream list --limit=100",
    "list_consumers": "stream offsets {name}",
    "lock": "lock run {item} true",
    "release_lock": "lock release {item}",
    "list_locks": "lock list",
    "schedule": "schedule add {item} {spec} jobs -",
    "unschedule": "schedule remove {item}",
    "list_all_schedules": "schedule list",
    "pause_schedule": "schedule pause {item}; schedule resume {item}",
}
output_sizes = [0]


@contextmanager
def start(template: str, call: Call) -> Iterator[subprocess.Popen[bytes]]:
    words = [word.format(spec=SPEC, **vars(call)) for word in template.split()]
    command = [os.environ["ESKER_PROGRAM"], "--store", URL, *words]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield process


def operation(templates: str) -> Callable[[Call], bool]:
    def execute(call: Call) -> bool:
        lines = call.count if "--lines" in templates else 1
        for template in templates.split(";"):
            with start(template, call) as process:
                output, _ = process.communicate("\n".join([json.dumps(call.payload)] * lines).encode())
            output_sizes.append(len(output))
            # `doctor` fails if it has findings, such as queues without a worker.
            if process.returncode and not (template == "doctor" and output):
                return False
        return True

    return execute


@contextmanager
def output_of(template: str, call: Call) -> Iterator[IO[bytes]]:
    with start(template, call) as process:
        assert process.stdout
        try:
            yield process.stdout
        finally:
            process.stdout.close()
            process.terminate()


def tail(call: Call) -> bool:
    with output_of("stream tail {name} --consumer={item}", call) as lines:
        return all(lines.readline() for _ in range(call.count))


def overview(call: Call) -> bool:
    with output_of("dashboard --listen=127.0.0.1:0", call) as lines:
        link = urlsplit(lines.readline().decode().strip())
        browser = http.client.HTTPConnection(link.netloc)
        browser.request("GET", f"/?{link.query}")
        with browser.getresponse() as answer:
            cookie = answer.headers["set-cookie"].partition(";")[0]
        browser.request("GET", "/", headers={"Cookie": cookie})
        with browser.getresponse() as answer:
            output_sizes.append(len(answer.read()))
            return answer.status == 200


def usage() -> dict[str, float]:
    """What the ended commands have used. The driver's own share is in /proc."""
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {
        "ended_cpu_ms": 1000 * (ended.ru_utime + ended.ru_stime),
        "ended_peak_mib": ended.ru_maxrss / 1024,
        "output_kb": output_sizes.pop() / 1000 if output_sizes else 0,
    }


OPERATIONS = {
    "subscribe": tail,
    "overview": overview,
}

if __name__ == "__main__":
    serve({name: operation(templates) for name, templates in COMMANDS.items()} | OPERATIONS, usage)
