"""The queries of `esker bench query` that the tables show."""

import sys
from typing import Any

RECONCILIATION = "first answer to a NEG-OPEN of everything"

# The benchmark's names, and the rows' titles.
TITLES = {
    "feed of 100 authors, limit 100": "feed of 100 authors",
    "feed of 150 quiet authors, 12 kinds": "feed of 150 quiet authors, 12 kinds",
    "100 authors, no kinds": "100 authors, no kinds",
    "feed of 300 authors and five hashtags": "feed of 300 authors, and five hashtags without kinds",
    "thread": "thread",
    "notifications, limit 100": "notifications",
    "50 ids": "50 IDs",
    "reactions and replies to 100 notes": "reactions and replies to 100 notes",
    "20 articles by author and name": "20 articles by author and name",
    "COUNT of a popular author's followers": "`COUNT` of a popular author's followers",
    "COUNT of a popular author's notes": "`COUNT` of a popular author's notes",
    RECONCILIATION: "first reply to a `NEG-OPEN` for everything",
}
SEARCH_TITLES = {
    "search for the most frequent word": "search for the most frequent word",
    "search for the first two and the 500th": "search for three words",
}


def latencies(shapes: list[Any], titles: dict[str, str]) -> dict[str, tuple[float, float]]:
    """The median latency of each row, at a filter's first time and at later ones."""
    measured = {shape["shape"]: (shape["first_p50_ms"], shape["p50_ms"]) for shape in shapes}
    if missing := titles.keys() - measured.keys():
        sys.exit(f"these queries were not measured: {'; '.join(sorted(missing))}")
    return {title: measured[name] for name, title in titles.items()}
