"""The runner of the table for guards, and the guards' test servers."""
