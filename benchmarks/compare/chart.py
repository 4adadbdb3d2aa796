"""Draws kvorum's speed relative to each peer as an SVG bar chart.

The scale is logarithmic, so that half as fast and twice as fast get bars of equal length.
"""

import math
from collections.abc import Iterator, Sequence
from html import escape

from benchmarks.compare import results
from benchmarks.compare.report import TIMES, format_ratio, format_result
from benchmarks.compare.results import Run
from benchmarks.compare.rows import ROWS

MARGIN = 16
HEADER_HEIGHT = 60
ROW_HEIGHT = 28
BAR_HEIGHT = 16
LABELS_WIDTH = 430
PANEL_WIDTH = 210
BAR_WIDTH_MAX = 95
GAP = 6
STYLE = """<style>
  text { fill: #13191e }
  line { stroke: #7f8a92 }
  .paper { fill: #fff }
  .stripe { fill: #f3f5f7 }
  .heading { font-weight: bold }
  .note { fill: #55616b; font-size: 12px }
  .faster { fill: #3b7de0 }
  .slower { fill: #d9822b }
  @media (prefers-color-scheme: dark) {
    text { fill: #e5eaed }
    .paper { fill: #101417 }
    .stripe { fill: #1a2025 }
    .note { fill: #9ca9b1 }
  }
</style>"""


def draw(runs: Sequence[Run]) -> str:
    """Return an SVG document with a row for each workload and a panel for each peer."""
    rows = results.latest(runs)
    peers = results.peers(runs)
    width = LABELS_WIDTH + PANEL_WIDTH * len(peers) + MARGIN
    bottom = _row_top(len(rows))
    height = bottom + ROW_HEIGHT + GAP
    doublings = [abs(math.log2(ratio)) for row in rows.values() for ratio in row.ratios.values()]
    scale = BAR_WIDTH_MAX / max([1, *doublings])
    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}"'
            f' width="{width}" role="img" font-family="Helvetica, Arial, sans-serif"'
            ' font-size="14">'
        ),
        f"<title>kvorum's speed relative to {escape(' and '.join(peers.values()))}</title>",
        STYLE,
        _rect(0, 0, width, height, "paper"),
        _text(MARGIN, GAP, "Workload", "start", "heading"),
        _text(LABELS_WIDTH - MARGIN, GAP, "kvorum", "end", "heading"),
    ]
    for number, (name, row) in enumerate(rows.items()):
        top = _row_top(number)
        if number % 2 == 0:
            parts.append(_rect(0, top, width, ROW_HEIGHT, "stripe"))
        parts.append(_text(MARGIN, top, escape(ROWS[name].title), "start"))
        parts.append(_text(LABELS_WIDTH - MARGIN, top, format_result(name, row), "end"))
    for column, (peer, label) in enumerate(peers.items()):
        axis = LABELS_WIDTH + PANEL_WIDTH * column + PANEL_WIDTH // 2
        parts.append(_text(axis, GAP, f"vs. {escape(label)}", "middle", "heading"))
        parts.append(_text(axis - GAP, _row_top(-1), "kvorum slower", "end", "note"))
        parts.append(_text(axis + GAP, _row_top(-1), "kvorum faster", "start", "note"))
        for number, row in enumerate(rows.values()):
            parts.extend(_bar(axis, _row_top(number), row.ratios.get(peer), scale))
        parts.append(f'<line x1="{axis}" y1="{HEADER_HEIGHT}" x2="{axis}" y2="{bottom}"/>')
    commits = " and ".join(dict.fromkeys(run.commit for run in runs))
    caption = f"Median speed ratios on a logarithmic scale, measured at {commits}."
    parts.append(_text(MARGIN, bottom, caption, "start", "note"))
    return "\n".join([*parts, "</svg>\n"])


def _row_top(number: int) -> int:
    return HEADER_HEIGHT + ROW_HEIGHT * number


def _bar(axis: int, top: int, ratio: float | None, scale: float) -> Iterator[str]:
    """Draw a bar on one side of the axis and its label on the other."""
    if ratio is None:
        yield _text(axis + GAP, top, "not measured", "start", "note")
        return
    length = round(abs(math.log2(ratio)) * scale)
    label = format_ratio(ratio) + TIMES
    bar_top = top + (ROW_HEIGHT - BAR_HEIGHT) // 2
    if ratio >= 1:
        yield _rect(axis, bar_top, length, BAR_HEIGHT, "faster")
        yield _text(axis - GAP, top, label, "end")
    else:
        yield _rect(axis - length, bar_top, length, BAR_HEIGHT, "slower")
        yield _text(axis + GAP, top, label, "start")


def _rect(x: int, y: int, width: int, height: int, style: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{width}" height="{height}" class="{style}"/>'


def _text(x: int, top: int, markup: str, anchor: str, style: str = "label") -> str:
    baseline = top + ROW_HEIGHT * 2 // 3
    return f'<text x="{x}" y="{baseline}" text-anchor="{anchor}" class="{style}">{markup}</text>'
