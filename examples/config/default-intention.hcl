Kind   = "default-intention"
Name   = "orders"
Action = "audit"
