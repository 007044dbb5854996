"""Starts the cluster with the configuration files in the manual, and asks it about its state."""

import json
import os
import re
import shutil
import sys
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

import psycopg  # type: ignore[import-not-found]
from hosts import ROOT, Failure, Host, create_hosts, run, wait_until

PAGE = ROOT / "docs/relay/patroni.md"
PASSWORD = "CHANGE-ME"
SERVERS = ("db1", "db2", "db3")
RELAYS = ("relay1", "relay2", "relay3")
WORKERS = ("worker1", "worker2")
RELAY_PORT = 7447
PATRONI_PORT = 8008

# These bypass HAProxy, as the manual's alternative does.
WITH_HOST_LIST = ("relay3", "worker2")


def from_manual(name: str) -> str:
    """The code block whose first line is a comment with this name."""
    block = re.search(rf"^```\w+\n((?:#|--) {re.escape(name)}\n.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    if not block:
        raise Failure(f"{PAGE} has no block for {name}")
    return block[1]


def url_for(client: str, role: str) -> str:
    if client in WITH_HOST_LIST:
        return f"postgres://{role}@{','.join(SERVERS)}/{role}?target_session_attrs=read-write"
    return f"postgres://{role}@proxy/{role}"


def get(host: str, port: int, path: str, seconds: float = 2) -> tuple[int, str]:
    """The status and the body. The status is 0 if there is no answer in time."""
    connection = HTTPConnection(host, port, timeout=seconds)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, HTTPException):
        return 0, ""
    finally:
        connection.close()


class Cluster:
    def __init__(self) -> None:
        self.hosts = create_hosts(["proxy", "etcd", *SERVERS, *RELAYS, *WORKERS])

        variables = from_manual("/etc/default/etcd").splitlines()[1:]
        self.hosts["etcd"].serve("env", *variables, "etcd")
        for name in SERVERS:
            self._start_patroni(self.hosts[name])
        proxy = self.hosts["proxy"]
        (proxy.disk / "haproxy.cfg").write_text(from_manual("/etc/haproxy/haproxy.cfg"))
        proxy.serve("haproxy", "-db", "-f", "haproxy.cfg")
        wait_until("Patroni has a primary and two standbys", self.has_all_servers)

        for statement in from_manual("roles.sql").splitlines()[1:]:
            self.query("postgres", statement)
        # A client with a list of hosts gives up at a standby that lacks its database.
        lagging = "SELECT pid FROM pg_stat_replication WHERE replay_lsn < pg_current_wal_flush_lsn()"
        wait_until("the standbys have the databases", lambda: not self.query("postgres", lagging))
        self.query("app", "CREATE TABLE effects (number bigint, at float8); GRANT ALL ON effects TO app")
        for name in RELAYS:
            self._start_relay(self.hosts[name])
        for name in WORKERS:
            self._start_worker(self.hosts[name])
        wait_until("the relays are ready", self.has_all_relays)

    def _start_patroni(self, host: Host) -> None:
        # A real watchdog would reset the machine that runs this test.
        configuration = from_manual("/etc/patroni/config.yml").replace("mode: required", 'mode: "off"')
        (host.disk / "config.yml").write_text(configuration.replace("db1", host.name))
        shutil.chown(host.disk, "postgres")
        programs = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent
        script = """
            mount --bind . /var/lib/postgresql && mount --bind . /run/postgresql &&
            exec setpriv --reuid postgres --regid postgres --init-groups patroni config.yml
        """
        host.serve("sh", "-c", script, PATRONI_POSTGRESQL_BIN_DIR=str(programs), HOME="/var/lib/postgresql")

    def _start_relay(self, host: Host) -> None:
        (host.disk / "esker.toml").write_text(from_manual("/etc/esker.toml"))
        store = {"ESKER_STORE": url_for(host.name, "esker")} if host.name in WITH_HOST_LIST else {}
        host.serve(os.environ["ESKER_PROGRAM"], "serve", PGPASSWORD=PASSWORD, PGAPPNAME=host.name, **store)

    def _start_worker(self, host: Host) -> None:
        tasks = str(Path(__file__).with_name("effect_tasks.py"))
        command = [sys.executable, "-m", "esker", "worker", tasks, "--processes", "2"]
        host.serve(*command, DATABASE_URL=url_for(host.name, "app"), PGPASSWORD=PASSWORD, PGAPPNAME=host.name)

    def connect(self, database: str) -> Any:
        """A superuser's connection to the primary, which avoids HAProxy and faulty hosts."""
        servers = ",".join(name for name in SERVERS if not self.hosts[name].is_faulty)
        url = f"postgres://postgres:{PASSWORD}@{servers}/{database}?target_session_attrs=read-write&connect_timeout=5"
        return psycopg.connect(url, autocommit=True)

    def query(self, database: str, statement: str) -> list[Any]:
        with self.connect(database) as connection:
            cursor = connection.execute(statement)
            return list(cursor) if cursor.description else []

    def servers_that_are(self, role: str) -> list[Host]:
        """The role is a health check of Patroni: `primary`, `replica` or `synchronous`."""
        return [self.hosts[name] for name in SERVERS if get(name, PATRONI_PORT, f"/{role}")[0] == 200]

    def server(self, role: str) -> Host:
        # After a fault, Patroni may be changing the synchronous standby.
        wait_until(f"one server is {role}", lambda: len(self.servers_that_are(role)) == 1)
        [host] = self.servers_that_are(role)
        return host

    def leaders(self) -> list[Host]:
        """The relays that claim to lead, apart from faulty ones."""
        relays = [self.hosts[name] for name in RELAYS if not self.hosts[name].is_faulty]
        return [host for host in relays if "\nesker_leader 1" in get(host.name, RELAY_PORT, "/metrics")[1]]

    def has_all_servers(self) -> bool:
        if [len(self.servers_that_are(role)) for role in ("primary", "synchronous", "replica")] != [1, 1, 2]:
            return False
        streaming = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming' ORDER BY 1"
        try:
            return self.query("postgres", streaming) == [("async",), ("sync",)]
        except psycopg.OperationalError:
            return False

    def has_all_relays(self) -> bool:
        return all(get(name, RELAY_PORT, "/readyz")[0] == 200 for name in RELAYS)

    def switch_over(self) -> None:
        primary, standby = self.server("primary"), self.server("synchronous")
        roles = ["--leader", primary.name, "--candidate", standby.name]
        run("patronictl", "-c", str(primary.disk / "config.yml"), "switchover", "--force", *roles)
        wait_until("the standby is promoted", lambda: self.servers_that_are("primary") == [standby])

    def stored_events(self) -> set[str]:
        url = url_for("relay3", "esker").replace("@", f":{PASSWORD}@")
        lines = run(os.environ["ESKER_PROGRAM"], "export", "--store", url).splitlines()
        return {json.loads(line)["id"] for line in lines}
