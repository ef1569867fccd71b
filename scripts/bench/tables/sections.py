"""One function for each section: it runs the section's commands, and returns its table."""

import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

from lib.sandbox import Failed

from .session import JETON, Session, megabytes, ms, number, spread, table

HEADLINE_STORES = {"jeton": "Jeton", "etcd": "etcd", "postgresql": "PostgreSQL", "redis": "Redis"}
STORES = HEADLINE_STORES | {"redis-synced": "Redis, `appendfsync always`"}


def machine(_: Session) -> str:
    def printed(*words: str | Path) -> str:
        return subprocess.run(words, check=True, capture_output=True, text=True).stdout.strip()

    def system(file: str, name: str) -> str:
        found = re.search(rf"^{name}\s*: *(.*)", Path(file).read_text(), re.MULTILINE)
        return found[1] if found else "unknown"

    memory_gib = int(system("/proc/meminfo", "MemTotal").split()[0]) / 2**20
    build = printed(JETON, "--version").partition("+")[0]
    processor = f"{os.cpu_count()} cores of {system('/proc/cpuinfo', 'model name')}"
    file_system = printed("findmnt", "--noheadings", "--output=FSTYPE", "--target=/var/tmp")
    return f"This is {build} on {processor}, with {memory_gib:.0f} GiB of memory and {file_system}."


def of_rounds(row: Any, figure: str) -> float:
    return float(median(sample[figure] for sample in row["rounds"]))


def rotation(session: Session) -> str:
    results = {}
    # PostgreSQL needs several seconds to open 256 connections.
    for load in ("--in-flight 1 --warmup 1", "--in-flight 256 --warmup 5"):
        run = session.peers(f"--peers etcd postgresql redis redis-synced --seconds 8 {load}")
        results |= {(row["in_flight"], row["store"]): row for row in run["results"]}

    rows = []
    for (callers, store), row in results.items():
        cells = [number(of_rounds(row, name)) for name in ("ops_per_s", "p50_ms", "p99_ms")]
        ratio = row["jeton_divided_by_it"].get("ops_per_s")
        cells.append(spread([*ratio.values()]) if ratio else "")
        rows.append([str(callers), STORES[store], *cells])
    head = ["callers", "store", "per second", "p50, ms", "p99, ms", "Jeton ÷ store"]
    versions = [
        f"{STORES[store]} {re.findall(r'[0-9]+[.][0-9.]+', text)[0]}"
        for store, text in run["versions"].items()
        if store in HEADLINE_STORES
    ]

    session.headlines = []
    for name, callers, figure in (
        ("one refresh at a time: median, in ms", 1, "p50_ms"),
        ("256 callers, unequal connections: refreshes a second", 256, "ops_per_s"),
        ("256 callers, unequal connections: 99th percentile, in ms", 256, "p99_ms"),
    ):
        cells = [number(of_rounds(results[callers, store], figure)) for store in HEADLINE_STORES]
        session.headlines.append([name, *cells])
    return f"{table(head, rows)}\n\nCompared with: {', '.join(versions)}."


def latency(session: Session) -> str:
    session.jeton("bench mixed --in-flight 1,8,64,256 --seconds 8 --plot docs/pictures/latency.svg")
    return "![A chart of latency against throughput](pictures/latency.svg)"


def size(session: Session) -> str:
    flags = "--families 10000,100000,1000000 --rate 3000 --seconds 8 --plot docs/pictures/sizes.svg"
    sizes = session.jeton(f"bench sizes {flags}")["sizes"]
    speeds = ("rotations_per_s", "rotations_per_s_least", "rotations_per_s_most")
    figures: dict[str, Callable[[Any], str]] = {
        "rotations a second": lambda it: spread([it[name] for name in speeds]),
        "p99 at 3,000 a second": lambda it: ms(median(turn["p99_us"] for turn in it["steady"])),
        "memory of the largest node, under load": lambda it: megabytes(max(it["memory_end_bytes"])),
        "disk of the largest node": lambda it: megabytes(max(it["disk_bytes"])),
        "a killed node serves again after": lambda it: f"{number(it['restart_s'])} s",
        "a new node catches up at that rate in": lambda it: f"{number(it['join_s'])} s",
    }
    head = ["figure", *(f"{it['families']:,} families" for it in sizes)]
    return table(head, ([name, *map(of, sizes)] for name, of in figures.items()))


def failover(session: Session) -> str:
    pauses = [session.jeton("demo --seconds 5")["unavailable_ms"] for _ in range(5)]
    run = session.jeton("bench regions --seconds 5 --outages 5")
    return (
        "- After `kill -9` of the leader, the longest time without a write was "
        f"{spread(pauses)} ms, in five runs.\n"
        "- When the leader's region fell silent, calls in the other regions waited "
        f"{ms(run['outage_p50_us'])} in the median, and at most {ms(run['outage_max_us'])}.\n"
        f"  Of {run['outage_calls']} calls in five outages, {run['outage_calls_failed']} failed."
    )


def regions(session: Session) -> str:
    run = session.jeton("bench local-checks --round-trips 65,80,140 --rate 100")
    rows: dict[tuple[str, str], list[str]] = {}
    for it in run["calls"]:
        setting = "on" if it["local_checks"] else "off"
        rows.setdefault((it["call"], setting), []).append(ms(it["p50_us"]))
    head = ["call", "local checks", "region 1", "region 2", "region 3"]
    return (
        table(head, ([*call, *times] for call, times in rows.items()))
        + "\n\nWith local checks on and a follower cut off, the slowest logout took "
        + f"{ms(run['cut_off_logout_max_us'])}."
    )


def headline(session: Session) -> str:
    if not session.headlines:
        raise Failed("the headline needs the section rotation before it")
    return table(["three nodes of", *HEADLINE_STORES.values()], session.headlines)


SECTIONS: dict[str, Callable[[Session], str]] = {
    "machine": machine,
    "rotation": rotation,
    "latency": latency,
    "regions": regions,
    "gateway": lambda session: session.text("scripts/bench/gateway"),
    "failover": failover,
    "size": size,
    "continuous_backups": lambda session: session.text("scripts/bench/continuous-backups"),
    "headline": headline,
}
