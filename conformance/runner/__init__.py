"""The modules of conformance/run."""
