"""Carries out the plan of a migration."""
