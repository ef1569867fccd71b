"""The programs that the stories run against."""
