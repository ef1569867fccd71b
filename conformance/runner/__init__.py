"""What conformance/run needs to perform the stories."""
