"""Turns samples into the tables of docs/reference/performance.md and of this folder's pages, and into the chart."""

import math
import re
import statistics
import sys
from html import escape
from pathlib import Path

PAGE = Path("docs/reference/performance.md")
BENCHMARKS_PAGE = Path("benchmarks/README.md")
RELAY_PAGE = Path("benchmarks/relay.md")
CHART = Path("docs/images/speed.svg")
MAX_PAGE_BYTES = 12_000


def number(value: float) -> str:
    """Rounds to three significant digits, or to two below 10."""
    if value == 0:
        return "0"
    rounded = float(f"{value:.{3 if value >= 10 else 2}g}")
    decimals = max(0, 1 - math.floor(math.log10(abs(rounded))))
    return f"{rounded:,.{decimals}f}"


class Table:
    """Samples by row and column, both in the order of their first sample. A cell shows the medians."""

    def __init__(self, corner: str = "") -> None:
        self.corner = corner
        self.columns: list[str] = []
        self.rows: dict[str, dict[str, list[tuple[float, ...]]]] = {}

    def add(self, row: str, column: str, *values: float) -> None:
        if column not in self.columns:
            self.columns.append(column)
        self.rows.setdefault(row, {}).setdefault(column, []).append(values)

    def medians(self, row: str, column: str) -> list[float]:
        return [statistics.median(values) for values in zip(*self.rows[row].get(column, []), strict=True)]

    def markdown(self) -> str:
        lines = [[self.corner, *self.columns]]
        for row in self.rows:
            lines.append([row, *(" / ".join(map(number, self.medians(row, column))) for column in self.columns)])
        text = [f"| {' | '.join(cells)} |".replace("  ", " ") for cells in lines]
        text.insert(1, "|---" * len(lines[0]) + "|")
        return "\n".join(text)


def replace_block(page: str, name: str, text: str) -> str:
    """Replaces what stands between `<!-- name -->` and the next `<!-- end -->`."""
    block = re.search(f"<!-- {name} -->(.*?)<!-- end -->", page, re.DOTALL)
    if not block or "<!--" in block[1]:
        sys.exit(f"{text}\nthe page has no block from `<!-- {name} -->` to `<!-- end -->` for the text above")
    return f"{page[: block.start(1)]}\n\n{text}\n\n{page[block.end(1) :]}"


def read_table(page: str, name: str) -> dict[str, dict[str, float]]:
    """Returns the figures of a block's table by row and column. Each cell must hold one number, or be empty."""
    block = page.partition(f"<!-- {name} -->")[2].partition("<!-- end -->")[0]
    lines = [line.split("|")[1:-1] for line in block.splitlines() if line.startswith("| ")]
    (_, *columns), *rows = ([cell.strip() for cell in line] for line in lines)
    return {
        row: {column: float(cell.replace(",", "")) for column, cell in zip(columns, cells, strict=True) if cell}
        for row, *cells in rows
    }


def write_blocks(root: Path, blocks: dict[str, str], path: Path = PAGE) -> None:
    page = (root / path).read_text()
    for name, text in blocks.items():
        page = replace_block(page, name, text)
    (root / path).write_text(page)
    if len(page.encode()) >= MAX_PAGE_BYTES:
        sys.exit(f"{path} was written, but is too long; shorten it to under {MAX_PAGE_BYTES:,} bytes")
    print(f"wrote {path}", file=sys.stderr)


def chart(panels: dict[str, dict[str, float]]) -> str:
    """An SVG with two panels of bars in each row. Each panel has its own scale, from zero."""
    panel_width, label_width, bar_width, line = 440, 160, 200, 24
    parts: list[str] = []
    top = bottom = 12
    for index, (title, bars) in enumerate(panels.items()):
        left = 16 + index % 2 * panel_width
        if index % 2 == 0:
            top = bottom
        parts.append(f'<text x="{left}" y="{top + 16}" font-weight="600">{escape(title)}</text>')
        for place, (name, value) in enumerate(bars.items(), 1):
            x, y = left + label_width, top + place * line + 4
            width = max(1, round(bar_width * value / max(bars.values())))
            colour = "#1f6f8b" if name.startswith("Esker") else "#a9b1b8"
            parts.append(f'<text x="{left}" y="{y + 13}">{escape(name)}</text>')
            parts.append(f'<rect x="{x}" y="{y}" width="{width}" height="17" fill="{colour}"/>')
            parts.append(f'<text x="{x + width + 6}" y="{y + 13}">{number(value)}</text>')
        bottom = max(bottom, top + (len(bars) + 1) * line + 16)
    size = f'width="{2 * panel_width + 16}" height="{bottom}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#1f2328">'
    return "\n".join([head, f'<rect {size} rx="6" fill="#fff"/>', *parts, "</svg>\n"])
