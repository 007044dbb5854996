"""Draws rates over time as an SVG."""

import math
from html import escape
from itertools import cycle

Line = list[tuple[float, float]]
"""Points of seconds and a rate."""

COLOURS = ["#0b3954", "#1f6f8b", "#56b4e9", "#009e73", "#d55e00", "#cc79a7"]
LEFT, RIGHT, TOP, BOTTOM = 70, 670, 48, 328


def ticks(highest: float) -> range:
    """Round values from zero to at least `highest`."""
    power = 10 ** max(0, math.floor(math.log10(highest)) - 1)
    step = next(factor * power for factor in (1, 2, 5, 10, 20) if highest <= 8 * factor * power)
    return range(0, math.ceil(highest) + step, step)


def draw(title: str, lines: dict[str, Line]) -> str:
    times = ticks(max(seconds for line in lines.values() for seconds, _ in line))
    rates = ticks(max(rate for line in lines.values() for _, rate in line))

    def x(seconds: float) -> int:
        return round(LEFT + (RIGHT - LEFT) * seconds / times[-1])

    def y(rate: float) -> int:
        return round(BOTTOM - (BOTTOM - TOP) * rate / rates[-1])

    parts = [f'<text x="16" y="28" font-weight="600">{escape(title)}</text>']
    parts += [f'<text x="{x(tick)}" y="{BOTTOM + 20}" text-anchor="middle">{tick} s</text>' for tick in times]
    for tick in rates:
        parts.append(f'<path d="M{LEFT} {y(tick)}H{RIGHT}" stroke="#e1e4e8"/>')
        parts.append(f'<text x="{LEFT - 8}" y="{y(tick) + 4}" text-anchor="end">{tick:,}</text>')

    for place, ((name, line), colour) in enumerate(zip(lines.items(), cycle(COLOURS))):
        points = " ".join(f"{x(seconds)},{y(rate)}" for seconds, rate in line)
        legend = TOP + 24 * place
        parts.append(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>')
        parts.append(f'<path d="M{RIGHT + 20} {legend}h20" stroke="{colour}" stroke-width="4"/>')
        parts.append(f'<text x="{RIGHT + 48}" y="{legend + 4}">{escape(name)}</text>')

    size = f'width="{RIGHT + 226}" height="{BOTTOM + 36}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#1f2328">'
    return "\n".join([head, f'<rect {size} rx="6" fill="#fff"/>', *parts, "</svg>\n"])
