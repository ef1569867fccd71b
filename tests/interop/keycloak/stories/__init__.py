"""The stories. The runner finds every module below this folder."""
