"""`web`: what a customer talks to. It reaches `orders` and `search` at the addresses that it is given."""
