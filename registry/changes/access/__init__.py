"""Compares the guards before and after a change."""
