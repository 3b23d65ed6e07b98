"""Compares rules with the gRPC methods that were seen, and derives permissions from them."""
