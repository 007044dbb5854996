"""The worker protocol without a package."""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import esker
import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, until


def work(world, **variables):
    return world.start(PROGRAM, "worker", "--store", world.url, "--exec", sys.executable, APPS / "raw.py", **variables)


def test_work_02_a_bad_message_fails_its_job_and_no_other(on_sqlite):
    work(on_sqlite)
    alone = on_sqlite.enqueue("raw", lines=["hello?"])
    with pytest.raises(esker.JobFailed, match="the line has no tag: hello?"):
        alone.result(MAX_WAIT)
    other = on_sqlite.enqueue("raw", lines=[])
    until(lambda: on_sqlite.read().count("job") == 2)
    step = 'TAG {"wait":{"call":%d,"name":"w%d","seconds":9}}'
    largest = 'TAG {"done":{"result":7}}'.ljust(16 << 20)
    for lines, error in [
        (["TAG {"], "malformed"),
        (['TAG {"dance":{}}'], "unknown variant `dance`"),
        (['TAG {"done":{"reslut":1}}'], "unknown field `reslut`"),
        (['TAG {"save":{"call":1,"value":1}}'], "no step that runs"),
        ([step % (1, 1), step % (1, 2)], "open already"),
        ([step % (call, call) for call in range(1001)], "more than 1000 steps"),
        (['TAG {"step":{"call":1,"name":" "}}', 'TAG {"idle":{"seen":0}}'], "name"),
    ]:
        with pytest.raises(esker.JobFailed, match=error):
            on_sqlite.enqueue("raw", lines=lines).result(MAX_WAIT)
    # The tags of these two have three characters, too.
    for padding, state in [("", "done"), (" ", "dead")]:
        with on_sqlite.connect() as connection:
            job = on_sqlite.app.queue("raw").using(connection).enqueue(lines=["nonsense", largest + padding])
            connection.commit()
        until(lambda job=job: job.status().state in ("done", "dead"))
        assert job.status().state == state
    assert other.status().state == "running"


def test_work_02_another_version_is_refused(on_sqlite):
    assert work(on_sqlite, VERSION="2").wait() == 1
    assert "speaks version 2 of the protocol" in "".join(on_sqlite.read("stderr"))


def test_work_05_each_request_gets_its_answer_or_a_clear_error(world):
    requests = {
        '{"publish":{"stream":"s","payload":[123456789012345678901234567890]}}': '{"ok":{"value":1}}',
        '{"enqueue":{"queue":"q","payload":1,"options":{"delay":1,"run_at":2}}}': "not both",
        '{"enqueue":{"queue":"q","payload":1,"options":{"tenant":"a"}}}': "given together",
        '{"enqueue":{"queue":"q","payload":1,"options":{"unique_key":"a","on_repeat":"x"}}}': "on_repeat must be",
        '{"enqueue":{"queue":"q","payload":1,"options":{"dealy":1}}}': "unknown field `dealy`",
        '{"advance":{"seconds":1}}': "--manual-clock",
        '{"hello":{}}': "esker worker",
        "[": "malformed",
    }
    lines = "".join(f"r{number} {request}\n" for number, request in enumerate(requests))
    answers = dict(
        line.split(" ", 1)
        for line in world.run(PROGRAM, "connect", "--store", world.url, input=lines).stdout.splitlines()
    )
    for number, expected in enumerate(requests.values()):
        assert expected in answers[f"r{number}"]
    assert world.app.read("s")[0].payload == [123456789012345678901234567890]
    assert json.loads(world.esker("queue", "list", "--json")) == []


@pytest.mark.parametrize("kind", ["pipe", "socket", "pipe with the log"])
def test_work_59_pipes_and_sockets_need_no_threads_and_keep_their_flags(on_sqlite, kind):
    def pair():
        return [end.detach() for end in socket.socketpair()] if kind == "socket" else os.pipe()

    (input, requests), (answers, output) = pair(), pair()
    has_log = kind == "pipe with the log"
    command = [PROGRAM, "connect", "--store", on_sqlite.url]
    with (
        subprocess.Popen(command, stdin=input, stdout=output, stderr=output if has_log else None) as process,
        open(requests, "w") as writer,
        open(answers) as reader,
    ):
        # Both lines are larger than a pipe's buffer.
        text = "x" * 500_000
        print("r1", json.dumps({"publish": {"stream": "s", "payload": text}}), file=writer, flush=True)
        assert reader.readline() == 'r1 {"ok":{"value":1}}\n'
        print("r2", json.dumps({"read": {"stream": "s", "limit": 1, "seconds": 0}}), file=writer, flush=True)
        assert text in reader.readline()

        threads = [file.read_text() for file in Path(f"/proc/{process.pid}/task").glob("*/comm")]
        assert any(name.startswith("tokio") for name in threads) == has_log
        assert os.get_blocking(input) == os.get_blocking(output) == has_log

    assert (process.returncode, os.get_blocking(input), os.get_blocking(output)) == (0, True, True)
    os.close(input)
    os.close(output)


@pytest.mark.parametrize("is_log", [False, True])
def test_work_59_the_input_keeps_its_own_flags_and_stays_blocking_if_it_is_the_log(on_sqlite, is_log):
    requests, input = socket.socketpair()
    answers, output = socket.socketpair()
    input.setblocking(is_log)
    command = [PROGRAM, "connect", "--store", on_sqlite.url]

    with requests, input, answers, output, answers.makefile() as reader:
        with subprocess.Popen(command, stdin=input, stdout=output, stderr=input if is_log else None):
            requests.sendall(b'r1 {"newest_offset":{"stream":"s"}}\n')
            answer = reader.readline()
            while_running = [os.get_blocking(end.fileno()) for end in (input, output)]
            requests.shutdown(socket.SHUT_WR)

        assert (answer, while_running) == ('r1 {"ok":{"value":0}}\n', [is_log, is_log])
        assert [os.get_blocking(end.fileno()) for end in (input, output)] == [is_log, True]


def test_work_59_files_are_served(on_sqlite):
    (on_sqlite.folder / "requests").write_text('r1 {"publish":{"stream":"s","payload":1}}\n')
    on_sqlite.run("sh", "-c", '"$0" connect --store app.db <requests >answers', PROGRAM, check=True)
    assert on_sqlite.read("answers") == ['r1 {"ok":{"value":1}}']

    # One side is a pipe.
    script = (
        'cat requests | "$0" connect --store app.db >answers; "$0" connect --store app.db <requests | cat >>answers'
    )
    on_sqlite.run("sh", "-c", script, PROGRAM, check=True)
    assert on_sqlite.read("answers") == ['r1 {"ok":{"value":2}}', 'r1 {"ok":{"value":3}}']


def test_cj_24_sql_has_the_state_and_the_result_of_a_job(world):
    def status(job):
        source = f"esker.job_status({job.id})" if world.is_postgres else f"esker_job_status WHERE id = {job.id}"
        return world.sql(
            f"SELECT queue, state, attempts, ended_at >= created_at, last_error, result, length(payload) > 5000 FROM {source}"
        )

    ends = [['TAG {"done":{"result":[7]}}'], ['TAG {"fail":{"error":"no"}}'], []]
    done, dead, running = jobs = [world.enqueue("raw", lines=lines, padding=" " * 5000) for lines in ends]
    assert status(done) == [("raw", "pending", 0, None, None, None, True)]
    work(world)
    until(lambda: [job.status().state for job in jobs] == ["done", "dead", "running"])
    assert status(done) == [("raw", "done", 1, True, None, "[7]", True)]
    assert status(dead) == [("raw", "dead", 1, True, "no", None, True)]
    assert status(running) == [("raw", "running", 1, None, None, None, True)]
    assert running.cancel() and status(running) == []
