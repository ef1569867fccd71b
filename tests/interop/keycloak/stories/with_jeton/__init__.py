"""Stories about features that only the extension has."""
