"""Finds, schedules and judges the stories."""
