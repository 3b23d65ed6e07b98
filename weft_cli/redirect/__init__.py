"""The machine's side of a transparent proxy: the nftables rules, and the process that holds them."""
