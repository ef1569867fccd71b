"""Stories about what only the extension does."""
