"""Drives the workflow that a deploy patches, and checks its effects. README.md describes the workflow."""

from services import Release, query

MAX_OPEN_RETURNS = 8

# The effects of a return apart from its last one, each with the release that has written it.
UNPATCHED = ["return.refund 1"]
PATCHED = ["return.refund 2", "return.restock 2"]


class Returns:
    """Customers who send their orders back."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._count = 0
        self._confirmed: set[int] = set()

    def begin_before_deploy(self, old: Release) -> None:
        """Takes one return past the place of the patch. It then waits until the old release has stopped."""
        self._request(old)
        old.run_until(self._histories)

    def run_side_by_side(self, new: Release) -> None:
        """Requests returns until an old worker has got one that a new worker has patched."""

        def advance() -> bool:
            if self._confirm(skip=1) < MAX_OPEN_RETURNS:
                self._request(new)
            # A workflow is left to a new worker. Django's tasks are not workflows, so the old code continues.
            is_handed_over = query(self._url, "SELECT FROM esker.job_steps WHERE name LIKE '% (patch missing)'")
            return ["return.close 1", *PATCHED] in self._histories() or bool(is_handed_over)

        new.run_until(advance)

    def finish_after_deploy(self, new: Release) -> None:
        new.run_until(lambda: self._confirm(skip=0) == 0)
        # The new task may still be running.
        new.run_until(lambda: all(history[1:] != ["return.refund 2"] for history in self._histories()))

        histories = self._histories()
        assert len(histories) == self._count
        assert histories[0] == ["return.close 2", *UNPATCHED]
        for closing, *others in histories:
            assert closing.startswith("return.close") and others in (UNPATCHED, PATCHED), histories
        print(f"{sum(history[1:] == PATCHED for history in histories)} of {self._count} returns were patched")

    def _request(self, release: Release) -> None:
        self._count += 1
        assert release.request("POST", f"/returns/{self._count}") == 201

    def _confirm(self, skip: int) -> int:
        """Signals the open returns except for the oldest `skip`, and counts them."""
        jobs = query(self._url, f"SELECT id FROM esker.jobs WHERE queue = 'returns' ORDER BY id OFFSET {skip}")
        for job in {job for (job,) in jobs} - self._confirmed:
            query(self._url, f"SELECT esker.signal_job({job}, 'confirmed', 'true')")
            self._confirmed.add(job)
        return len(jobs)

    def _histories(self) -> list[list[str]]:
        """The effects of each return, sorted by name. Fails if a job is dead."""
        dead = query(self._url, "SELECT queue, last_error FROM esker.dead_jobs")
        assert not dead, dead
        effects = "SELECT array_agg(task || ' ' || release ORDER BY task) FROM effects WHERE task LIKE 'return.%'"
        return [history for (history,) in query(self._url, f"{effects} GROUP BY order_id ORDER BY order_id")]
