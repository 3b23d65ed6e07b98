"""A whole fleet on real servers: what each everyday event costs them, and whether it harms a healthy machine.

python -m bench.fleet --instances 2000 --servers 3 idle deploy
"""
