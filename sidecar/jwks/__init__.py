"""Remote key sets of JWT providers. Begin with `cache`, which keeps them fresh. `fetch` downloads a set."""
