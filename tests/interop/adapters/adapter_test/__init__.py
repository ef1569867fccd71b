"""Tests the README's promises through each adapter. See ../README.md."""
