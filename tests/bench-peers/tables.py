"""Reports as the tables of docs/performance.md, each between two marks of its own."""

import argparse
import os
import re
import textwrap

from systems import ROOT

PAGE = os.path.join(ROOT, "docs", "performance.md")
# The full figures: key of the report, heading, decimal places.
FIGURES = [("mb_per_s", "MB/s", 1), ("records_per_s", "records/s", 0), ("p50_ms", "p50 ms", 2), ("p99_ms", "p99 ms", 1),
           ("cpu_s_per_gb", "CPU s/GB", 1), ("rss_mib_sum", "RSS MiB", 0)]

Report = dict[str, float]
# By load, then by system.
Results = dict[str, dict[str, Report]]


def short(report):
    p99 = report.get("p99_ms")
    return f"{report['records_per_s']:,.0f} records/s, {report['mb_per_s']:.1f} MB/s" + (f", p99 {p99:.1f} ms" if p99 else "")


def number(report, key, digits):
    value = report.get(key)
    return "" if value is None else f"{value:,.{digits}f}"


def machine(folder):
    """CPU, cores, memory, kernel and the file system of the data."""
    with open("/proc/cpuinfo", encoding="utf-8") as file:
        model = re.search(r"model name\s*: (.*)", file.read())
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    mounts = [line.split() for line in open("/proc/mounts", encoding="utf-8")]
    mount = max((m for m in mounts if folder.startswith(m[1])), key=lambda m: len(m[1]))
    name = model.group(1) if model else os.uname().machine
    return f"{os.cpu_count()} cores ({name}), {memory:.0f} GiB, Linux {os.uname().release}, {mount[2]}"


def grid(headings: list[str], rows: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [headings, ["---"] * len(headings), *rows])


def full(results: Results) -> str:
    """Every figure, with a row for each load and system."""
    rows = [[load, system, *(number(report, key, digits) for key, _, digits in FIGURES)]
            for load, reports in results.items() for system, report in reports.items()]
    return grid(["load", "system", *(heading for _, heading, _ in FIGURES)], rows)


def cell(report: Report) -> str:
    """Records a second, and the latencies if the load has any."""
    rate = number(report, "records_per_s", 0)
    latencies = [f"{ms:.2g}" if ms < 10 else f"{ms:,.0f}" for key in ("p50_ms", "p99_ms") if (ms := report.get(key))]
    return f"{rate} ({'/'.join(latencies)})" if latencies else rate


def column(reports: list[Report]) -> list[str]:
    """One system's cell for each load, then its CPU time and memory."""
    memory = [report["rss_mib_sum"] for report in reports if "rss_mib_sum" in report]
    span = f"{min(memory):,.0f} to {max(memory):,.0f}" if memory else ""
    return [*map(cell, reports), number(reports[0], "cpu_s_per_gb", 0), span]


def ratio(ours: Report, theirs: Report) -> str:
    """Of the records a second."""
    return f"{ours['records_per_s'] / theirs['records_per_s']:.2f}" if theirs["records_per_s"] else ""


def markdown(results: Results, missing: dict[str, str], versions: dict[str, str], folder: str, options: argparse.Namespace) -> str:
    """The page's table, with a row for each load and a column for each system; of two systems, also their ratio."""
    systems = list(dict.fromkeys(system for reports in results.values() for system in reports))
    columns = [column([reports.get(system, {}) for reports in results.values()]) for system in systems]
    labels = [*results, "*CPU s/GB, first load*", "*memory of all nodes, MiB*"]
    headings = ["load", *systems]
    if all(len(reports) == 2 for reports in results.values()):
        headings.append("ratio")
        columns.append([*(ratio(*reports.values()) for reports in results.values()), "", ""])
    table = grid(headings, [list(row) for row in zip(labels, *columns)])
    measured = ", ".join(f"{name} {version}" for name, version in versions.items()
                         if version and any(system.startswith(name) for system in systems))
    rounds = "" if options.rounds == 1 else f" (median of {options.rounds} rounds)"
    notes = [f"Each load ran for {options.seconds} s{rounds} on {machine(folder)}, with {measured}."]
    notes += [f"Not measured: {system}: {why}." for system, why in missing.items()]
    return table + "".join(f"\n{textwrap.fill(note, 120, break_on_hyphens=False)}\n" for note in notes)


def replace(table, text):
    """Puts a table between its marks."""
    with open(PAGE, encoding="utf-8") as file:
        page = file.read()
    begin, end = f"<!-- bench-peers: {table} -->\n", "<!-- end -->"
    head, rest = page.split(begin, 1)
    with open(PAGE, "w", encoding="utf-8") as file:
        file.write(head + begin + text + end + rest.split(end, 1)[1])
