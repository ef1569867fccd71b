"""What scripts/bench-peers measures Jeton beside, and how.

Kept clean by `ruff check`, `ruff format`, `mypy --strict`, and in load/ by `gofmt`, `go vet` and
`clang-format`.
"""
