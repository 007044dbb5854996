"""Draws the README's chart from the published tables, so that they always agree."""

from pathlib import Path

import pages

SCREENS = "first screens/s, 16 users"
INGEST = "ingest into this store, events/s"
JOBS_PAGE = Path("benchmarks/contenders/README.md")


def relay_bars(table: dict[str, dict[str, float]], row: str) -> dict[str, float]:
    """Returns the figures of the relays at default settings. Only those have a figure for ingest."""
    return {name: table[row][name] for name in table[INGEST]}


def job_bars(table: dict[str, dict[str, float]], language: str) -> dict[str, float]:
    """Returns the default and tuned rates of a language's libraries on PostgreSQL."""
    bars: dict[str, float] = {}
    for row, rates in table.items():
        library, *setup = row.split(", ")
        if setup == [language, "PostgreSQL"]:
            labels = {"defaults": library, "tuned": f"{library}, tuned"}
            bars |= {label: rates[column] for column, label in labels.items() if column in rates}
    return bars


def draw(root: Path) -> str:
    relays = pages.read_table((root / pages.PAGE).read_text(), "browser")
    jobs = pages.read_table((root / JOBS_PAGE).read_text(), "speed")
    return pages.chart(
        {
            "A browser's first screens per second, 1 million events": relay_bars(relays, SCREENS),
            "Events added to that store per second, in bursts of 20,000": relay_bars(relays, INGEST),
            "Python jobs per second on PostgreSQL": job_bars(jobs, "Python"),
            "Node jobs per second on PostgreSQL": job_bars(jobs, "Node"),
        }
    )


def write(root: Path) -> None:
    (root / pages.CHART).write_text(draw(root))
