"""A job that finds its callees by DNS. It prints the route, status and answer of each call as JSON."""

import http.client
import itertools
import json
import socket
import time
from contextlib import closing

ROUTES = {"dns web": ("web.service.consul", 8080), "dns db": ("primary.db.service.consul", 5432)}


def call(name, port, turn):
    """Takes the name's addresses in turn."""
    try:
        addresses = sorted(socket.gethostbyname_ex(name)[2])
        address = addresses[turn % len(addresses)]
        with closing(http.client.HTTPConnection(address, port, timeout=60)) as connection:
            connection.request("GET", "/name", headers={"Host": name})
            response = connection.getresponse()
            return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)


for turn in itertools.count():
    for route, address in ROUTES.items():
        print(json.dumps([route, *call(*address, turn)]), flush=True)
    time.sleep(0.1)
