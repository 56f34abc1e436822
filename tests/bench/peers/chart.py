"""Draws throughput ratios as an SVG bar chart, with a panel for each network.

The axis is logarithmic and the bars start at 1, so half the speed looks as large as twice the speed.
"""

import math
from dataclasses import dataclass
from html import escape

from headline_results import Spread

PANELS_LEFT = 320
PANEL_WIDTH = 322
AXIS_WIDTH = 170
ROWS_TOP = 104
ROW_HEIGHT = 24
# The colors also differ for readers with color blindness.
STYLE = """text { font: 13px Helvetica, Arial, sans-serif; fill: #1f2328 }
.bold { font-weight: bold } .note { font-size: 12px; fill: #59636e }
.grid { stroke: #d8dee4 } .mark { stroke: #1f2328 }
.faster { fill: #54a0e0 } .slower { fill: #f0923c } .mixed { fill: #b4bcc4 }"""


@dataclass(frozen=True)
class Bar:
    ratio: Spread
    rate: float


@dataclass(frozen=True)
class Row:
    peer: str
    title: str
    # One for each panel.
    bars: list[Bar]


def text(x: float, y: float, content: str, style: str = "", anchor: str = "start") -> str:
    return f'<text x="{x:.1f}" y="{y}" class="{style}" text-anchor="{anchor}">{escape(content)}</text>'


def color(ratio: Spread) -> str:
    if ratio.lowest > 1:
        return "faster"
    return "slower" if ratio.highest < 1 else "mixed"


def panel(left: int, title: str, bars: list[Bar], powers: range) -> list[str]:
    """`powers` has the powers of two that the axis spans."""

    def x(ratio: float) -> float:
        return round(left + (math.log2(ratio) - powers[0]) / (len(powers) - 1) * AXIS_WIDTH, 1)

    ratio_right = left + AXIS_WIDTH + 48
    rate_right = ratio_right + 76
    shapes = [text(left, ROWS_TOP - 28, title, "bold"), text(ratio_right, ROWS_TOP - 8, "Ratio", "note", "end"),
              text(rate_right, ROWS_TOP - 8, "Flotilla/s", "note", "end")]
    for tick in (2**power for power in powers):
        style = "mark" if tick == 1 else "grid"
        shapes.append(f'<path d="M{x(tick)} {ROWS_TOP}v{len(bars) * ROW_HEIGHT}" class="{style}"/>')
        shapes.append(text(x(tick), ROWS_TOP - 8, str(tick) if tick >= 1 else f"1/{1 / tick:g}", "note", "middle"))

    for index, bar in enumerate(bars):
        top = ROWS_TOP + index * ROW_HEIGHT
        ratio = bar.ratio
        shapes += [f'<path d="M{x(1)} {top + 5}H{x(ratio.median)}v14H{x(1)}z" class="{color(ratio)}"/>',
                   f'<path d="M{x(ratio.lowest)} {top + 9}v6m0 -3H{x(ratio.highest)}m0 -3v6" class="mark"/>',
                   text(ratio_right, top + 17, f"{ratio.median:.2f}", "bold", "end"),
                   text(rate_right, top + 17, f"{bar.rate:,.0f}", "note", "end")]
    return shapes


def draw(titles: list[str], rows: list[Row]) -> str:
    width = PANELS_LEFT + len(titles) * PANEL_WIDTH
    height = ROWS_TOP + len(rows) * ROW_HEIGHT + 16
    shapes = [text(16, 26, "Flotilla's messages per second, divided by those of the other system", "bold"),
              text(16, 45, "Bars show the median, and lines the range of the rounds. Blue: Flotilla is faster in every "
                           "round. Orange: slower in every round. Gray: mixed.", "note")]
    for index, row in enumerate(rows):
        top = ROWS_TOP + index * ROW_HEIGHT
        if index == 0 or row.peer != rows[index - 1].peer:
            shapes += [f'<path d="M16 {top}H{width - 16}" class="grid"/>', text(16, top + 17, row.peer, "bold")]
        shapes.append(text(96, top + 17, row.title))

    ends = [math.log2(end) for row in rows for bar in row.bars for end in (bar.ratio.lowest, bar.ratio.highest)]
    powers = range(math.floor(min(-1, *ends)), math.ceil(max(1, *ends)) + 1)
    for index, title in enumerate(titles):
        shapes += panel(PANELS_LEFT + index * PANEL_WIDTH, title, [row.bars[index] for row in rows], powers)

    root = f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">'
    background = '<rect width="100%" height="100%" rx="6" fill="white"/>'
    return "\n".join([root, f"<style>{STYLE}</style>", background, *shapes, "</svg>\n"])
