"""A cluster of three nodes that soaks load for minutes, and callers of it. Commands: ../soak-*"""
