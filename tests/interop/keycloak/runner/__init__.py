"""Finds, schedules and evaluates the stories."""
