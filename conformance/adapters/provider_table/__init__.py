"""The parts of conformance/adapters/providers."""
