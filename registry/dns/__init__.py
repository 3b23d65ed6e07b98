"""The catalog's DNS server, for names such as `web.service.consul`, on UDP and TCP.

Start with `names` and `answer`. Only `server`, `udp` and `recursor`, which resolves foreign names, do IO.
"""
