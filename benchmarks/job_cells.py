"""What packages.py measures: the contenders, their workloads, and the number of jobs in each cell."""

from dataclasses import dataclass, replace

from harness import POSTGRES, SQLITE
from job_stores import REDIS

BULK_JOBS = 5000


@dataclass(frozen=True)
class Workload:
    name: str
    table: str
    tuned: bool = False
    tasks: int = 1
    steps: int = 0


DEFAULTS = Workload("defaults", "speed")
MANY_TASKS = Workload("100 tasks", "speed", tasks=100)
TUNED = Workload("tuned", "speed", tuned=True)
STEPS = Workload("10 steps", "speed", tuned=True, steps=10)
LATENCY = Workload("commit to start", "latency", tuned=True)
BULK = Workload("one call", "bulk")
BULK_IN = Workload("in the app's transaction", "bulk")
IDLE = Workload("statements and connections", "idle", tasks=100)
MEMORY = Workload("resident", "memory", tuned=True)


@dataclass(frozen=True)
class Contender:
    library: str
    script: str
    engine: str
    unfinished: str
    """A query for the jobs that have not succeeded yet; see `Store.count`."""

    @property
    def language(self) -> str:
        return "Python" if self.script.endswith(".py") else "Node"

    @property
    def name(self) -> str:
        return f"{self.library}, {self.language}, {self.engine}"


@dataclass(frozen=True)
class Cell:
    contender: Contender
    workload: Workload
    jobs: int

    @property
    def name(self) -> str:
        return f"{self.workload.table}: {self.workload.name}: {self.contender.name}"


ESKER = "Esker"
BASELINE = "Esker baseline"
ESKER_POSTGRES = "SELECT 1 FROM esker.jobs UNION ALL SELECT 1 FROM esker.dead_jobs"
ESKER_SQLITE = "SELECT 1 FROM esker_jobs UNION ALL SELECT 1 FROM esker_dead_jobs"
DBOS = "SELECT 1 FROM dbos.workflow_status WHERE status <> 'SUCCESS'"
PROCRASTINATE = "SELECT 1 FROM procrastinate_jobs WHERE status <> 'succeeded'"
PG_BOSS = "SELECT 1 FROM pgboss.job WHERE state <> 'completed'"
GRAPHILE = "SELECT 1 FROM graphile_worker._private_jobs"
CELERY = "redis.call('LLEN', 'celery') + redis.call('HLEN', 'unacked')"
BULLMQ = (
    "redis.call('LLEN', 'bull:work:wait') + redis.call('LLEN', 'bull:work:active')"
    " + redis.call('ZCARD', 'bull:work:failed')"
)

# These workloads have the same size for all contenders.
PINGS = {LATENCY: 100}
BATCH = {BULK: BULK_JOBS}
BURST = {IDLE: 200}
ESKER_SHARED = PINGS | BATCH | BURST | {BULK_IN: BULK_JOBS, MEMORY: 100_000}

# A rate has enough jobs for one to four seconds on two cores.
PLAN: dict[Contender, dict[Workload, int]] = {
    Contender(ESKER, "with_esker.py", POSTGRES, ESKER_POSTGRES): (
        {DEFAULTS: 6000, MANY_TASKS: 6000, TUNED: 20_000, STEPS: 2000} | ESKER_SHARED
    ),
    Contender(ESKER, "with_esker.py", SQLITE, ESKER_SQLITE): {DEFAULTS: 9000, MANY_TASKS: 9000, TUNED: 20_000} | BATCH,
    Contender("huey", "with_huey.py", SQLITE, "SELECT 1 FROM task"): {DEFAULTS: 9000},
    Contender("Celery", "with_celery.py", REDIS, CELERY): {DEFAULTS: 700},
    Contender("DBOS", "with_dbos.py", POSTGRES, DBOS): {DEFAULTS: 1000, STEPS: 100} | PINGS,
    Contender("procrastinate", "with_procrastinate.py", POSTGRES, PROCRASTINATE): (
        {DEFAULTS: 500, TUNED: 800, STEPS: 300} | PINGS | BATCH | BURST
    ),
    Contender(ESKER, "with_esker.mjs", SQLITE, ESKER_SQLITE): (
        {DEFAULTS: 20_000, MANY_TASKS: 20_000, TUNED: 80_000} | BATCH
    ),
    Contender(ESKER, "with_esker.mjs", POSTGRES, ESKER_POSTGRES): (
        {DEFAULTS: 18_000, MANY_TASKS: 18_000, TUNED: 80_000, STEPS: 3000} | ESKER_SHARED
    ),
    Contender("graphile-worker", "with_graphile_worker.mjs", POSTGRES, GRAPHILE): (
        {DEFAULTS: 1800, TUNED: 80_000} | PINGS | BATCH | BURST
    ),
    Contender("pg-boss", "with_pg_boss.mjs", POSTGRES, PG_BOSS): {TUNED: 60_000, STEPS: 1500} | PINGS | BATCH,
    Contender("BullMQ", "with_bullmq.mjs", REDIS, BULLMQ): {DEFAULTS: 2200, TUNED: 12_000} | BATCH,
}


def cells(scale: float, has_baseline: bool) -> list[Cell]:
    """All cells in the order of a round. A baseline runs next to the cell that it is compared with."""
    result = []
    for contender, workloads in PLAN.items():
        for workload, jobs in workloads.items():
            cell = Cell(contender, workload, max(workload.tasks, round(jobs * scale)))
            if has_baseline and contender.library == ESKER and workload in (DEFAULTS, TUNED, STEPS, LATENCY):
                result.append(replace(cell, contender=replace(contender, library=BASELINE)))
            result.append(cell)
    return result
