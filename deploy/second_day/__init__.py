"""The tests that `deploy/try-second-day` runs in isolated namespaces and a private directory."""
