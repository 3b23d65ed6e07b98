"""The differential's client and server in grpcio. ../README.md describes both."""

import asyncio
import sys

from .client import obey_each_line
from .server import serve

if sys.argv[1:2] == ["serve"]:
    asyncio.run(serve(sys.argv[2]))
else:
    obey_each_line()
