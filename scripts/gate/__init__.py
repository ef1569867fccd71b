"""The gate that scripts/verify runs: its parts, the tools that they need, and their scheduler."""
