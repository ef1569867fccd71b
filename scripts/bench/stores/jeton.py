"""Runs `jeton bench`, which starts its own nodes, verifies its results and reports its speed."""

import json
import subprocess
from pathlib import Path

from lib.sandbox import Sandbox

from .measurement import Plan, Sample

NAME = "jeton"


def measures(program: Path, operation: str) -> bool:
    """Returns whether this binary has a benchmark for the operation."""
    ask = [str(program), "bench", operation, "--help"]
    return subprocess.run(ask, check=False, capture_output=True).returncode == 0


def measure(program: Path, box: Sandbox, plan: Plan) -> Sample:
    flags = {
        "nodes": 3,
        "in-flight": plan.in_flight,
        "seconds": plan.seconds,
        "warmup": plan.warmup,
        "dir": box.path / "nodes",
    }
    # `consume` makes as many records as it needs.
    keys = {"rotate": "families", "read": "families", "lock": "locks"}.get(plan.operation)
    if keys is not None:
        flags[keys] = plan.keys
    words = [f"--{flag}={value}" for flag, value in flags.items()]
    answer = box.run(program.resolve(), "bench", plan.operation, *words, "--output=json")
    report = json.loads(answer)
    return Sample(
        ops_per_s=report["ops_per_s"],
        p50_ms=report["p50_us"] / 1000,
        p99_ms=report["p99_us"] / 1000,
        server_cpu_s_per_1k=report["server_cpu_s_per_1k"],
        client_cpu_s_per_1k=None,
        worth=report["durability"],
    )
