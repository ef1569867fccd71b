"""Summarizes the measurements as medians and ranges across rounds."""

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from statistics import median
from typing import Any

from . import jeton
from .measurement import Plan, Sample

RATIOS = ("ops_per_s", "p50_ms", "server_cpu_s_per_1k")
HEAD = (
    *("operation", "in flight", "store", "ops/s", "p50 ms", "p99 ms", "servers' CPU s per 1,000"),
    *("Jeton's ops/s ÷ its", "Jeton's p50 ÷ its"),
)


@dataclass(frozen=True)
class Spread:
    """The median and range of a figure across rounds."""

    median: float
    min: float
    max: float

    @classmethod
    def of(cls, values: Iterable[float]) -> "Spread":
        known = [round(value, 4) for value in values]
        return cls(median(known), min(known), max(known))

    def __str__(self) -> str:
        return f"**{self.median:.2f}** ({self.min:.2f} to {self.max:.2f})"


@dataclass(frozen=True)
class Row:
    """A store's results for one plan, with Jeton's results from the same rounds."""

    plan: Plan
    store: str
    rounds: list[Sample]
    jetons: list[Sample]

    def median(self, figure: str) -> float:
        return float(median(getattr(sample, figure) for sample in self.rounds))

    def ratio(self, figure: str) -> Spread | None:
        """Jeton's figure divided by this store's, round by round."""
        if self.store == jeton.NAME or not self.jetons:
            return None
        pairs = zip(self.jetons, self.rounds, strict=True)
        return Spread.of(getattr(ours, figure) / getattr(its, figure) for ours, its in pairs)

    def cells(self) -> list[str]:
        plan = [self.plan.operation, f"{self.plan.in_flight:,}", self.store]
        if not self.rounds:
            return [*plan, "not measured", *[""] * (len(HEAD) - len(plan) - 1)]
        speed, *latencies = map(self.median, ("ops_per_s", "p50_ms", "p99_ms"))
        figures = [f"{speed:,.0f}", *(f"{latency:.2f}" for latency in latencies)]
        figures.append(f"{self.median('server_cpu_s_per_1k'):.3f}")
        return [*plan, *figures, *(str(self.ratio(name) or "") for name in RATIOS[:2])]

    def as_json(self) -> dict[str, Any]:
        ratios = {name: self.ratio(name) for name in RATIOS}
        return {
            "store": self.store,
            **asdict(self.plan),
            "jeton_divided_by_it": {name: asdict(of) for name, of in ratios.items() if of},
            "rounds": [asdict(sample) for sample in self.rounds],
        }


def line(plan: Plan, store: str, sample: Sample) -> str:
    """Formats one measurement as a progress line."""
    return (
        f"{plan.operation}, {plan.in_flight} in flight, {store}: {sample.ops_per_s:,.0f}/s, "
        f"p50 {sample.p50_ms:.2f} ms; others used {sample.cores_used_by_others:.2f} cores"
    )


def text(rows: list[Row]) -> str:
    """Formats the results as a Markdown table, with each store's guarantees."""
    lines = [list(HEAD), *(row.cells() for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    table = ["| " + " | ".join(map(str.ljust, line, widths)) + " |" for line in lines]
    worth = {
        f"- {row.store}, {'read' if row.plan.operation == 'read' else 'write'}: {sample.worth}": None
        for row in rows
        for sample in row.rounds
    }
    others = [sample.cores_used_by_others for row in rows for sample in row.rounds]
    return "\n".join(
        [
            *table,
            "",
            "Ratios were taken within each round: median (least to most). An answer is worth:",
            *worth,
            "",
            f"Others kept {median(others):.2f} cores busy (median), {max(others):.2f} at most.",
        ]
    )
