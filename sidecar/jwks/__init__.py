"""Remote key sets of JWT providers. `cache` keeps them fresh."""
