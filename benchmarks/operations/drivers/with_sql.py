"""Calls the functions on PostgreSQL, and the views on SQLite. Each call is one transaction."""

import json
import os
import subprocess
from collections.abc import Callable
from functools import cache
from typing import Any

from connections import connect, transaction
from serving import IS_POSTGRES, SPEC, URL, Call, serve

CLAIM = "FROM esker.claim_jobs(%(name)s, 'worker', %(count)s) job"
POSTGRES = {
    "enqueue": "SELECT esker.enqueue_job_with(%(name)s, %(payload)s::text, %(option)s::jsonb)",
    "enqueue/plain": "SELECT esker.enqueue_job(%(name)s, %(payload)s::text)",
    "enqueue/or_find": "SELECT id FROM esker.enqueue_or_find_job(%(name)s, %(payload)s::text, %(option)s::jsonb)",
    "enqueue/outbox": "SELECT esker.enqueue_delivery('unserved', %(payload)s::text)",
    "enqueue_many": "SELECT esker.enqueue_jobs(%(name)s, %(payloads)s::text[], %(options)s::jsonb)",
    "enqueue_each": """SELECT esker.enqueue_job_with(%(name)s, %(payload)s::text, value)
        FROM jsonb_array_elements(%(options)s::jsonb)""",
    "status": "SELECT state, esker.job_progress(%(id)s) FROM esker.job_status(%(id)s)",
    "cancel": "SELECT esker.cancel_job(%(id)s)",
    "next_ready": "SELECT esker.queue_channel(%(name)s), esker.next_job_at(%(name)s)",
    "claim": f"SELECT 1, esker.ack_job(job.id, token) {CLAIM}",
    "settle/retry": f"SELECT esker.retry_job(job.id, token, %(text)s, 3600) {CLAIM}",
    "settle/fail": f"SELECT 1, esker.fail_job(job.id, token, %(text)s) {CLAIM}",
    "settle/snooze": f"SELECT 1, esker.snooze_job(job.id, token, 3600) {CLAIM}",
    "settle/release": f"SELECT 1, esker.release_job(job.id, token) {CLAIM}",
    "settle/heartbeat": f"SELECT esker.heartbeat_job(job.id, token), esker.ack_job(job.id, token) {CLAIM}",
    "ack": "SELECT 1, esker.ack_job(%(id)s, %(token)s)",
    "save_steps": "SELECT 1, esker.save_step(%(id)s, %(token)s, step, %(payload)s) FROM unnest(%(names)s::text[]) step",
    "saved_step": "SELECT esker.saved_step(%(id)s, %(item)s) IS NOT NULL",
    "signal": "SELECT esker.signal_job(%(id)s, %(item)s, %(payload)s)",
    "send": "SELECT esker.send_to_job(%(id)s, %(item)s, %(payload)s)",
    "publish": "SELECT esker.publish_event(%(name)s, %(payload)s::text, key => %(item)s)",
    "publish/at_commit": "SELECT 1, esker.publish_event_at_commit(%(name)s, %(payload)s::text)",
    "publish_many": "SELECT esker.publish_events(%(name)s, %(payloads)s::text[])",
    "publish_many/at_commit": "SELECT 1, esker.publish_events_at_commit(%(name)s, %(payloads)s::text[])",
    "publish_each": "SELECT esker.publish_event(name, %(payload)s::text) FROM unnest(%(names)s::text[]) name",
    "publish_each/pairs": """SELECT 1, esker.publish_event_at_commit(name, %(payload)s::text),
        esker.publish_event(name, %(payload)s::text) FROM unnest(%(names)s::text[]) name""",
    "read/consumer": "SELECT * FROM esker.read_from_consumer(%(name)s, %(item)s, %(count)s)",
    "save_offset": "SELECT 1, esker.save_offset(%(name)s, %(item)s, %(id)s)",
    "save_offset/advance": "SELECT 1, esker.advance_offset(%(name)s, %(item)s, NULL, %(id)s)",
    "saved_offset": "SELECT esker.get_offset(%(name)s, %(item)s)",
    "notify": "SELECT 1, esker.notify_listeners(%(name)s)",
    "schedule": "SELECT esker.store_schedule(%(schedule)s::json) IS NOT NULL",
    "unschedule": "SELECT esker.remove_schedule(%(item)s)",
}
SQLITE = {
    "enqueue": """INSERT INTO esker_enqueue_job (queue, payload) VALUES (:name, :payload);
        SELECT id, (SELECT standing_id FROM esker_job_ids) FROM esker_newest_job""",
    "enqueue/outbox": "INSERT INTO esker_enqueue_delivery (outbox, payload) VALUES ('unserved', :payload)",
    "enqueue_many": """INSERT INTO esker_enqueue_jobs (queue, payloads, options) VALUES (:name, :payloads, :options);
        SELECT id FROM esker_newest_jobs""",
    "enqueue_each": """INSERT INTO esker_enqueue_job (queue, payload, unique_key, on_repeat)
        SELECT :name, :payload, json_extract(value, '$.unique_key'), json_extract(value, '$.on_repeat')
        FROM json_each(:options)""",
    "status": "SELECT state, (SELECT progress FROM esker_job_progress WHERE id = :id) FROM esker_job_status WHERE id = :id",
    "cancel": "INSERT INTO esker_cancel_job (id) VALUES (:id); SELECT jobs FROM esker_cancelled_count",
    "ack": "INSERT INTO esker_ack_job (id, token) VALUES (:id, :token)",
    "save_steps": """INSERT INTO esker_save_step (id, token, name, value)
        SELECT :id, :token, value, :payload FROM json_each(:names)""",
    "saved_step": "SELECT value FROM esker_saved_step WHERE id = :id AND name = :item",
    "signal": "INSERT INTO esker_signal_job (id, name, value) VALUES (:id, :item, :payload)",
    "send": "INSERT INTO esker_send_to_job (id, name, value) VALUES (:id, :item, :payload)",
    "publish": """INSERT INTO esker_publish_event (stream, payload, key) VALUES (:name, :payload, :item);
        SELECT event_offset FROM esker_newest_event WHERE stream = :name""",
    "publish_many": "INSERT INTO esker_publish_events (stream, payloads) VALUES (:name, :payloads)",
    "publish_each": "INSERT INTO esker_publish_event (stream, payload) SELECT value, :payload FROM json_each(:names)",
    "read/consumer": "SELECT * FROM esker_new_events WHERE stream = :name AND consumer = :item LIMIT :count",
    "save_offset": "INSERT INTO esker_save_offset (stream, consumer, new_offset) VALUES (:name, :item, :id)",
    "save_offset/advance": "INSERT INTO esker_advance_offset (stream, consumer, new_offset) VALUES (:name, :item, :id)",
    "saved_offset": "SELECT saved_offset FROM esker_saved_offset WHERE stream = :name AND consumer = :item",
    "notify": "INSERT INTO esker_notify_listeners (channel) VALUES (:name)",
    "schedule": "INSERT INTO esker_store_schedule (schedule, payload) VALUES (:schedule, :payload)",
    "unschedule": "INSERT INTO esker_remove_schedule (name) VALUES (:item)",
}
TEMPLATE_NAME = "template-of-a-schedule"


@cache
def schedule_template() -> str:
    """Only the protocol prepares a schedule for SQL."""
    request = {"name": TEMPLATE_NAME, "spec": SPEC, "queue": "jobs", "payload": {}}
    command = [os.environ["ESKER_PROGRAM"], "connect", "--store", URL]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as helper:
        assert helper.stdin and helper.stdout
        print("r1", json.dumps({"prepare_schedule": request}), file=helper.stdin, flush=True)
        return str(json.loads(helper.stdout.readline().removeprefix("r1"))["ok"]["value"]["schedule"])


def parameters(call: Call) -> dict[str, Any]:
    payload = json.dumps(call.payload)
    is_batch = "_many" in call.operation
    payloads = [payload] * call.count if is_batch else []
    return vars(call) | {
        "payload": payload,
        "payloads": payloads if IS_POSTGRES else f"[{','.join(payloads)}]",
        "names": call.names if IS_POSTGRES else json.dumps(call.names),
        "option": json.dumps(call.options[0]),
        "options": json.dumps(call.options),
        "schedule": schedule_template().replace(TEMPLATE_NAME, call.item) if call.operation == "schedule" else None,
    }


def operation(statements: str) -> Callable[[Call], object]:
    def execute(call: Call) -> object:
        values = parameters(call)
        with transaction(URL) as connection:
            for statement in statements.split(";"):
                cursor = connection.execute(statement, values)
            if not cursor.description:
                return None
            rows = cursor.fetchall()
        return bool(rows and rows[0][0])

    return execute


if __name__ == "__main__":
    connect(URL)
    serve({name: operation(statements) for name, statements in (POSTGRES if IS_POSTGRES else SQLITE).items()})
