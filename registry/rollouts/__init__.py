"""Judges canaries, watched changes and experiments by their calls, and takes back what does harm."""
