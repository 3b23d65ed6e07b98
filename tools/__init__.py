"""Generators of the files that the repository keeps: `make proto` and `make pages`."""
