"""A process whose connections are lost while it is frozen, as happens to a serverless function."""

import os
import select
import signal
import socket
import socketserver
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from urllib.parse import urlsplit

import esker
import pytest
from conftest import ROOT

# Seconds. Esker pings a connection after half a second.
IDLE_TIME = 0.6
ROUNDS = 20 if os.environ.get("ESKER_TEST_THOROUGH") else 2
PING = b"S\0\0\0\4"
READY_AND_IDLE = b"Z\0\0\0\5I"

# Each of these enqueues a job for each line of its input.
PYTHON_FUNCTION = """
import esker, os, sys
mail = esker.App(os.environ["DATABASE_URL"]).queue("mail")
for _ in sys.stdin:
    print(mail.enqueue().id, flush=True)
"""
NODE_FUNCTION = f"""
const {{ App }} = require('{ROOT}/packages/node');
const mail = new App(process.env.DATABASE_URL).queue('mail');
process.stdin.on('data', async () => console.log((await mail.enqueue()).id));
"""


class Forwarder(socketserver.BaseRequestHandler):
    """One connection through the gateway. Its `fault` takes effect when the client next sends something."""

    fault = None

    def handle(self):
        self.server.connections.append(self)
        with socket.create_connection(self.server.target) as database, suppress(OSError):
            loses_answer = False
            while True:
                source = select.select([self.request, database], [], [])[0][0]
                data = source.recv(1 << 16)
                if not data or self.fault == "reset" or (loses_answer and data.endswith(READY_AND_IDLE)):
                    return
                if source is self.request and self.fault != "silence":
                    self.server.pings += data == PING
                    loses_answer |= b"lose the answer" in data
                    database.sendall(data)
                elif source is database and not loses_answer:
                    self.request.sendall(data)


@pytest.fixture
def gateway(postgres_url):
    address = urlsplit(postgres_url)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as server:
        server.target = (address.hostname, address.port or 5432)
        server.connections = []
        server.pings = 0
        threading.Thread(target=server.serve_forever, args=[0.02]).start()

        url = postgres_url.replace(address.netloc.rpartition("@")[2], f"127.0.0.1:{server.server_address[1]}")
        with closing(esker.App(f"{url}?sslmode=disable")) as app:
            server.mail = app.queue("mail")
            yield server
        server.shutdown()


def count_jobs(world):
    return world.sql("SELECT count(*) FROM esker.jobs")[0][0]


def test_db_38_the_first_enqueue_after_a_thaw_succeeds(on_postgres, language):
    command = [sys.executable, "-c", PYTHON_FUNCTION] if language == "python" else ["node", "-e", NODE_FUNCTION]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    function = subprocess.Popen(command, env=on_postgres.environment, **pipes)
    on_postgres.workers.append(function)
    function.stdin.write(b"\n")
    assert function.stdout.readline()

    for _ in range(ROUNDS):
        [program] = set(on_postgres.processes()) - {function.pid}
        os.kill(program, signal.SIGSTOP)
        # The program finds this request and the closed connections at the same moment.
        function.stdin.write(b"\n")
        time.sleep(IDLE_TIME)
        sessions = "pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
        assert on_postgres.sql(f"SELECT pg_terminate_backend(pid, 60000) FROM {sessions}")
        os.kill(program, signal.SIGCONT)
        assert function.stdout.readline()

    assert count_jobs(on_postgres) == 1 + ROUNDS


@pytest.mark.parametrize("fault", ["reset", "silence"])
def test_db_38_a_connection_that_a_gateway_has_forgotten_is_replaced(on_postgres, gateway, fault):
    gateway.mail.enqueue()
    time.sleep(IDLE_TIME)
    for connection in gateway.connections:
        connection.fault = fault

    gateway.mail.enqueue()
    assert count_jobs(on_postgres) == 2


def test_db_38_only_an_idle_connection_is_pinged(gateway):
    gateway.mail.enqueue()
    time.sleep(IDLE_TIME)
    for _ in range(20):
        gateway.mail.enqueue()
    # A loaded machine may pause between two calls.
    assert 1 <= gateway.pings < 20


def test_db_38_an_enqueue_whose_answer_is_lost_is_not_repeated(on_postgres, gateway):
    gateway.mail.enqueue()
    with pytest.raises(esker.Error):
        gateway.mail.enqueue(text="lose the answer")
    assert count_jobs(on_postgres) == 2
