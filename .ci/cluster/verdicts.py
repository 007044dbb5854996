"""Compares what the clients have seen with what the cluster has stored, and with the limits of a fault."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from deployment import Cluster
from faults import Fault
from traffic import Traffic

# A victim must work this soon after its fault has ended.
RECOVERY = 20
# A longer time between two successes of a client is a stall.
STALL = 3
# A health check may disagree with the writes this close to the start or the end of an outage.
HEALTH_LAG = 5


@dataclass(frozen=True)
class Period:
    began: float
    repaired: float
    ended: float


def outages(fault: Fault, traffic: Traffic, period: Period) -> Iterator[str]:
    for client, probe in traffic.probes.items():
        is_victim = client.startswith(fault.victims)
        outage = probe.outage(period.repaired if is_victim else period.began, period.ended)
        limit = RECOVERY if is_victim else fault.limit(client)
        if outage > limit:
            yield f"{client} was down for {outage:.1f} s{' after the repair' * is_victim}; the limit is {limit} s"
    if fault.must_stall and traffic.probes[fault.must_stall].outage(period.began, period.ended) < STALL:
        yield f"the fault has missed: {fault.must_stall} did not wait"


def health_checks(fault: Fault, traffic: Traffic, period: Period) -> Iterator[str]:
    """A relay must fail its checks while it cannot write, and pass them while it can."""
    for (relay, path), probe in traffic.health_checks.items():
        gaps = traffic.new_writes[relay].gaps(period.began - 2 * HEALTH_LAG, period.ended)
        stalls = [(first, last) for first, last in gaps if last - first > STALL]
        wrong: dict[bool, list[str]] = {True: [], False: []}
        for check in probe.attempts:
            if check.began < period.began or check.ended > period.ended:
                continue
            is_inside = any(a + HEALTH_LAG < check.began and check.ended < b - HEALTH_LAG for a, b in stalls)
            is_near = any(a - HEALTH_LAG < check.ended and check.began < b + HEALTH_LAG for a, b in stalls)
            is_near |= fault.hits_health_checks and check.began < period.began + HEALTH_LAG
            if is_inside if check.succeeded else not is_near:
                wrong[check.succeeded].append(f"{check.began - period.began:.0f}")
        if wrong[True]:
            yield f"{relay} passed {path} while it stored nothing, at {', '.join(wrong[True])} s"
        if wrong[False]:
            yield f"{relay} failed {path} while it stored events, at {', '.join(wrong[False])} s"


def losses(cluster: Cluster, traffic: Traffic, period: Period) -> Iterator[str]:
    """Covers the whole run, because a later fail-over could lose what an earlier one has kept."""
    events = {event for event, _ in list(traffic.events)}
    if lost_events := events - cluster.stored_events():
        yield f"{len(lost_events)} acknowledged events are lost, such as {min(lost_events)}"

    effects = Counter(number for (number,) in cluster.query("app", "SELECT number FROM effects"))
    if lost_jobs := [number for number, at in traffic.jobs if at < period.ended and number not in effects]:
        yield f"these enqueued jobs have had no effect: {lost_jobs}"
    if repeated := [number for number, count in effects.items() if count > 1]:
        yield f"these jobs have had their effect more than once: {repeated}"

    while traffic.stale_reads:
        yield traffic.stale_reads.pop(0)


def job_delay(cluster: Cluster, traffic: Traffic, period: Period) -> float:
    done = dict(cluster.query("app", "SELECT number, at FROM effects"))
    jobs = [(number, at) for number, at in traffic.jobs if number in done and done[number] > period.began]
    return float(max(done[number] - at for number, at in jobs))
