"""Applies faults to one cluster in turn, and prints what each has cost. .ci/parts/cluster runs this."""

import sys
import time
from contextlib import suppress

import psycopg  # type: ignore[import-not-found]
import verdicts
from deployment import RELAYS, Cluster
from faults import FAULTS, Fault
from hosts import LOGS, Failure, wait_until
from traffic import TRY_AGAIN_LATER, Subscriber, Traffic
from verdicts import Period


def clients_work(traffic: Traffic, since: float, victims: tuple[str, ...] = ()) -> bool:
    return all(probe.works_since(since) for client, probe in traffic.probes.items() if not client.startswith(victims))


def jobs_are_done(cluster: Cluster, traffic: Traffic, enqueued_before: float) -> bool:
    try:
        done = {number for (number,) in cluster.query("app", "SELECT number FROM effects")}
    except psycopg.OperationalError:
        return False
    return all(number in done for number, at in traffic.jobs if at < enqueued_before)


def wait_for_recovery(cluster: Cluster, traffic: Traffic) -> None:
    wait_until("Patroni has a primary and two standbys", cluster.has_all_servers)
    wait_until("the relays are ready", cluster.has_all_relays)
    ready = time.monotonic()
    wait_until("one relay leads", lambda: len(cluster.leaders()) == 1)
    if (waited := time.monotonic() - ready) > 1:
        print(f"  a relay took the lead {waited:.0f} s after all were ready")
    now = time.monotonic()
    wait_until("all clients work", lambda: clients_work(traffic, now))


def apply(fault: Fault, cluster: Cluster, traffic: Traffic) -> list[str]:
    """Returns what went wrong. Raises a `Failure` if the cluster does not recover."""
    problems = []
    subscribers = {relay: Subscriber(relay) for relay in RELAYS}
    began = time.monotonic()

    # The fault stays until the others have recovered, so that they cannot owe that to its repair.
    with fault.inject(cluster):
        injected = time.monotonic()
        time.sleep(fault.lasts)
        try:
            wait_until("the clients work", lambda: clients_work(traffic, injected + fault.lasts, fault.victims))
            if "enqueue" not in fault.victims:
                wait_until("the jobs are done", lambda: jobs_are_done(cluster, traffic, injected + fault.lasts))
            if relay := fault.closes_subscribers_of:
                remaining = injected + 70 - time.monotonic()
                wait_until(
                    f"{relay} closes its subscriber",
                    lambda: subscribers[relay].close_code == TRY_AGAIN_LATER,
                    remaining,
                )
        except Failure as failure:
            problems.append(str(failure))
    repaired = time.monotonic()
    wait_for_recovery(cluster, traffic)
    period = Period(began, repaired, time.monotonic())

    # The checks below name whatever is still missing after these waits.
    events = {event for event, sent in list(traffic.events) if sent > began}
    staying = {relay: each for relay, each in subscribers.items() if not (relay in fault.victims and each.has_ended)}
    with suppress(Failure):
        wait_until("the jobs are done", lambda: jobs_are_done(cluster, traffic, period.ended), fault.job_delay)
    with suppress(Failure):
        wait_until("the events arrive", lambda: all(events <= each.received for each in staying.values()), 15)
    for name, subscriber in staying.items():
        if missed := events - subscriber.received:
            problems.append(
                f"{name}'s subscriber missed {len(missed)} events{' and was closed' * subscriber.has_ended}"
            )
        subscriber.close()

    delay = verdicts.job_delay(cluster, traffic, period)
    if delay > fault.job_delay:
        problems.append(f"a job waited {delay:.1f} s; the limit is {fault.job_delay} s")
    outages = [f"{client} {probe.outage(began, period.ended):.1f}" for client, probe in traffic.probes.items()]
    print(f"  repaired after {repaired - began:.0f} s; longest waits in s: {', '.join(outages)}, job {delay:.1f}")
    return [
        *problems,
        *(f"the service on {name} has exited" for name, host in cluster.hosts.items() if host.has_exited()),
        *verdicts.outages(fault, traffic, period),
        *verdicts.health_checks(fault, traffic, period),
        *verdicts.losses(cluster, traffic, period),
    ]


def main(names: list[str]) -> None:
    if unknown := [name for name in names if name not in FAULTS]:
        sys.exit(f"there is no fault `{unknown[0]}`; the faults are: {' '.join(FAULTS)}")

    cluster = Cluster()
    traffic = Traffic()
    wait_for_recovery(cluster, traffic)
    now = time.monotonic()
    wait_until("the workers run", lambda: jobs_are_done(cluster, traffic, now))

    failed = []
    for name in names:
        print(f"{time.strftime('%T')} {name}")
        for problem in apply(FAULTS[name], cluster, traffic):
            print(f"  FAILED: {problem}")
            failed.append(name)
    print(f"{len(traffic.events)} events and {len(traffic.jobs)} jobs were acknowledged")
    if failed:
        raise Failure(f"these faults broke a check: {' '.join(dict.fromkeys(failed))}")


if __name__ == "__main__":
    try:
        main(sys.argv[1:] or list(FAULTS))
    except Failure as failure:
        sys.exit(f"error: {failure}\nthe logs are in {LOGS}")
