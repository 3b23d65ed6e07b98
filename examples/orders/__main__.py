"""`python -m examples.orders --listen 127.0.0.1:50051 --name orders-1`"""

import argparse
import asyncio
from contextlib import aclosing, closing

import grpc

from examples.clients import DatabaseClient, HttpClient
from examples.pb.shop.v1 import shop_pb2_grpc
from examples.serving import serve

from .service import Faults, Orders

PAYMENTS_TIMEOUT_S = 4.0  # below the time that web gives orders


async def run(listen: str, name: str, payments_address: str, db_address: str) -> None:
    faults = Faults()
    payments = HttpClient(payments_address, PAYMENTS_TIMEOUT_S)
    db = DatabaseClient(db_address)

    def add_services(server: grpc.aio.Server) -> None:
        shop_pb2_grpc.add_OrdersServicer_to_server(Orders(name, faults, payments, db), server)
        shop_pb2_grpc.add_FaultsServicer_to_server(faults, server)

    async with aclosing(payments):
        with closing(db):
            await serve(listen, add_services)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m examples.orders", description="Takes orders.")
    parser.add_argument("--listen", default="127.0.0.1:50051", help="host:port")
    parser.add_argument("--name", default="orders", help="what this instance calls itself")
    parser.add_argument("--payments", default="", help="host:port of payments, if there is one")
    parser.add_argument("--db", default="", help="host:port of db, if there is one")
    options = parser.parse_args()
    asyncio.run(run(options.listen, options.name, options.payments, options.db))
