"""The sections of docs/performance.md, which scripts/bench/figures measures and writes."""
