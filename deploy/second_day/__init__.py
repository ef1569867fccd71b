"""What `deploy/try-second-day` runs in its namespaces, in a directory of its own."""
