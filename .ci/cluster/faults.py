"""The faults, and the outage that each may cause. benchmarks/failover.md has the same limits."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass

from deployment import RELAYS, WITH_HOST_LIST, WORKERS, Cluster
from hosts import Host, dropping, wait_until

Injection = Callable[[Cluster], AbstractContextManager[None]]
HostFault = Callable[[Host], AbstractContextManager[None]]

# The limit for "no outage". It allows for the clients' pauses, and for a busy machine.
UNNOTICED = 4


@dataclass(frozen=True)
class Fault:
    """All times are in seconds. The fault lasts until all clients but its victims work again."""

    inject: Injection
    outage: float = UNNOTICED
    """The longest time without a successful write, read or enqueue."""
    outage_with_host_list: float | None = None
    """The same for a relay that bypasses HAProxy, if it differs."""
    job_delay: float = 10
    """The longest time from an enqueue to the job's effect."""
    lasts: float = 5
    """The shortest duration of the fault."""
    victims: tuple[str, ...] = ()
    """Prefixes of the clients that may fail until the fault ends."""
    must_stall: str | None = None
    """A client that must wait for three seconds or more. Otherwise the fault has missed its target."""
    closes_subscribers_of: str | None = None
    hits_health_checks: bool = False
    """The first health checks may fail although writes go on, because the fault takes their own connection."""

    def limit(self, client: str) -> float:
        if client == "visitor":
            # HAProxy takes a moment to notice that a relay is gone, or back.
            return self.outage + 5
        if client.startswith(WITH_HOST_LIST) and self.outage_with_host_list:
            return self.outage_with_host_list
        return self.outage


@contextmanager
def switchover(cluster: Cluster) -> Iterator[None]:
    cluster.switch_over()
    yield


def server(role: str, fail: HostFault) -> Injection:
    return lambda cluster: fail(cluster.server(role))


def host(name: str, fail: HostFault) -> Injection:
    return lambda cluster: fail(cluster.hosts[name])


@contextmanager
def standbys_killed(cluster: Cluster) -> Iterator[None]:
    first, second = cluster.servers_that_are("replica")
    with first.killed(), second.killed():
        yield


def relay_in_write(name: str, fail: HostFault) -> Injection:
    """The relay fails while it queues for the writers' lock, so it then gets the lock and cannot release it."""
    waiting = f"SELECT pid FROM pg_stat_activity WHERE application_name = '{name}' AND wait_event_type = 'Lock'"

    @contextmanager
    def inject(cluster: Cluster) -> Iterator[None]:
        with ExitStack() as fault:
            with cluster.connect("esker") as connection, connection.transaction():
                connection.execute("SELECT FROM esker.event_log FOR UPDATE")
                wait_until(f"{name} waits for the lock", lambda: cluster.query("esker", waiting), 5)
                fault.enter_context(fail(cluster.hosts[name]))
            yield
            wait_until("one of the other relays leads", lambda: len(cluster.leaders()) == 1, 20)

    return inject


def worker_in_transaction(name: str, fail: HostFault) -> Injection:
    """The worker fails between a job's `ack_in` and its commit."""

    @contextmanager
    def inject(cluster: Cluster) -> Iterator[None]:
        worker = cluster.hosts[name]
        (worker.disk / "pause").touch()
        wait_until(f"{name} has paused a job", (worker.disk / "paused").exists)
        with fail(worker):
            # A worker that is only cut off now sends its commit, which vanishes.
            (worker.disk / "paused").unlink()
            yield

    return inject


def connections_dropped(cluster: Cluster) -> AbstractContextManager[None]:
    """A firewall forgets the open connections of all relays and workers to the database. New ones work."""
    return dropping([match for name in RELAYS + WORKERS for match in cluster.hosts[name].connections_to(5432)])


ALL_WRITES = ("visitor", "enqueue", "relay1 write", "relay2 write", "relay3 write")
BEHIND_PROXY = ("visitor", "enqueue", "relay1", "relay2")

FAULTS = {
    "switchover": Fault(switchover, outage=15, job_delay=30),
    # Patroni's `ttl` is 20. The promotion, the choice of a synchronous standby and HAProxy's check follow.
    "primary-killed": Fault(server("primary", Host.killed), outage=35, job_delay=50),
    # Without HAProxy to close it, a connection waits for the operation timeout of 40, or `tcp_user_timeout` of 30.
    # The manual requires a watchdog, because a Patroni that wakes can take the leadership back.
    "primary-frozen": Fault(
        server("primary", Host.frozen_until_reset), outage=35, outage_with_host_list=50, job_delay=60
    ),
    "primary-cut-off": Fault(server("primary", Host.cut_off), outage=35, outage_with_host_list=45, job_delay=60),
    "standby-killed": Fault(server("synchronous", Host.killed), outage=10, job_delay=15),
    # Patroni chooses the other standby when this one's `ttl` has passed.
    "standby-frozen": Fault(server("synchronous", Host.frozen), outage=30, job_delay=45),
    "standby-cut-off": Fault(server("synchronous", Host.cut_off), outage=30, job_delay=45),
    "standbys-killed": Fault(standbys_killed, lasts=15, victims=ALL_WRITES, must_stall="relay1 write", job_delay=45),
    # Each relay fails once, so one of these faults hits the leader.
    "relay-killed": Fault(relay_in_write("relay2", Host.killed), victims=("relay2",)),
    # `silence_timeout` is 5.
    "relay-frozen": Fault(
        relay_in_write("relay1", Host.frozen), outage=10, lasts=10, victims=("relay1",), must_stall="relay2 write"
    ),
    "relay-cut-off": Fault(
        relay_in_write("relay3", Host.cut_off),
        outage=10,
        lasts=10,
        victims=("relay3",),
        must_stall="relay2 write",
        closes_subscribers_of="relay3",
    ),
    # The visibility timeout is 10, and the role's `idle_in_transaction_session_timeout` 40. CJ-61 takes 30.
    "worker-killed": Fault(worker_in_transaction("worker1", Host.killed), job_delay=20),
    "worker-frozen": Fault(worker_in_transaction("worker1", Host.frozen), job_delay=50),
    "worker-cut-off": Fault(worker_in_transaction("worker2", Host.cut_off), job_delay=39),
    # A short read is repeated after 3. A write waits for `tcp_user_timeout`.
    "connections-dropped": Fault(connections_dropped, outage=45, job_delay=60, hits_health_checks=True),
    # This outlasts Patroni's `ttl`, so only `failsafe_mode` keeps the primary.
    "etcd-frozen": Fault(host("etcd", Host.frozen), lasts=25),
    "haproxy-killed": Fault(host("proxy", Host.killed), victims=BEHIND_PROXY, job_delay=30),
}
