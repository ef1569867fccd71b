"""The stores that scripts/bench/peers compares, and how it measures each of them.

Kept clean by `ruff check`, `ruff format`, `mypy --strict`, and in load/ by `gofmt`, `go vet` and
`clang-format`.
"""
