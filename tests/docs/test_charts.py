"""The charts show the tables of docs/reference/performance.md; `UPDATE=1` draws them again."""

import html
import os
import re

import pytest

from support.harness import ROOT

PAGE = ROOT / "docs/reference/performance.md"
# The file, the heading above its table, and the rows to leave out because they are no work.
CHARTS = [("cpu-deployments.svg", "Deployments", "idle"), ("cpu-commands.svg", "CPU time per command", None)]
WIDTH, LABEL_WIDTH, PEER_WIDTH, ROW_HEIGHT, TOP = 680, 260, 300, 24, 56


def ratios(heading):
    """Each row's name and ratio, from the first table below a heading."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1]
    table = re.search(r"(^\|.*\n)+", section, re.MULTILINE)[0]
    header, _, *rows = ([cell.strip(" *") for cell in line.split("|")[1:-1]] for line in table.splitlines())
    return [(row[0].replace("`", ""), float(row[header.index("Ratio")])) for row in rows]


def bar(number, name, ratio):
    y, width = TOP + number * ROW_HEIGHT, round(ratio * PEER_WIDTH)
    color = "#1f6fb2" if ratio <= 1 else "#b35c00"
    return (f'<text x="{LABEL_WIDTH - 8}" y="{y + 13}" text-anchor="end">{html.escape(name)}</text>'
            f'<rect x="{LABEL_WIDTH}" y="{y}" width="{width}" height="18" fill="{color}"/>'
            f'<text x="{LABEL_WIDTH + 6}" y="{y + 13}" fill="white">{ratio:.2f}</text>')


def draw(rows):
    height, peer_x = TOP + len(rows) * ROW_HEIGHT + 10, LABEL_WIDTH + PEER_WIDTH
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" '
        'font-family="sans-serif" font-size="13">',
        '<rect width="100%" height="100%" fill="white"/>',
        '<text x="12" y="22" font-weight="bold">CPU time relative to Redis or Valkey (less is better)</text>',
        f'<text x="{peer_x}" y="{TOP - 12}" text-anchor="middle">1.0: the faster of the two</text>',
        *(bar(number, name, ratio) for number, (name, ratio) in enumerate(rows)),
        f'<path d="M{peer_x} {TOP - 6}V{height - 8}" stroke="black" stroke-dasharray="4 3"/>',
        "</svg>\n",
    ])


@pytest.mark.parametrize(("name", "heading", "left_out"), CHARTS)
def test_the_chart_shows_its_table(name, heading, left_out):
    chart = draw([row for row in ratios(heading) if not left_out or left_out not in row[0]])
    path = ROOT / "docs/images" / name
    if os.environ.get("UPDATE"):
        path.write_text(chart)
    assert path.read_text() == chart, "run `cargo xtask docs`"
