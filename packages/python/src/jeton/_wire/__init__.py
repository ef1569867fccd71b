"""The protobuf codec and the generated message classes."""
