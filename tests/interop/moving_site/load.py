"""The calls of the site: a browser's through Traefik, and the job's."""

import http.client
import json
import threading
from contextlib import closing
from typing import NamedTuple

from tests.support.waiting import HANG_S, eventually

# Their number is odd, or else Traefik would send a page always to the same of two instances.
PAGES = ("/name", "/http/orders", "/grpc/orders", "/http/db", "/grpc/orders")
CALLEES = {
    "/name": "web",
    "/http/orders": "orders",
    "/grpc/orders": "orders",
    "/http/db": "db",
    "dns web": "web",
    "dns db": "db",
}
QUIET_CALLS = 8  # of each route; by then each caller has used each instance that it knows
PAUSE_S = 0.1


class Call(NamedTuple):
    route: str
    status: int
    answer: str  # the name of the program, such as `orders vm1 2` for the second one there

    @property
    def is_right(self):
        return self.status == 200 and self.answer.startswith(CALLEES[self.route])


def get(host, port, path, headers=None):
    """Returns the status and body from a machine's loopback. The status of a broken call is 0."""
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        try:
            connection.sock = host.connect(port, HANG_S)
            connection.request("GET", path, headers=headers or {})
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)


def browse(host, port, page):
    return Call(page, *get(host, port, page, {"Host": "shop.example"}))


class Load:
    """Browses the Traefik at `port` of `host`, and reads the `job_log`. The test may change the port."""

    def __init__(self, host, port, job_log):
        self.port = port
        self.calls = []
        self._host = host
        self._job_log = job_log.open()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        while not self._stopped.wait(PAUSE_S):
            self.calls += [browse(self._host, self.port, page) for page in PAGES]
            self.calls += [Call(*json.loads(line)) for line in self._job_log]

    def reaches(self, names):
        """Waits until new calls of each route go to all of these programs of its callee, and to no other."""
        first = len(self.calls)

        def have_settled():
            assert not self.wrong_calls(), self.wrong_calls()
            for route, callee in CALLEES.items():
                answers = [call.answer for call in self.calls[first:] if call.route == route][-QUIET_CALLS:]
                wanted = {name for name in names if name.startswith(callee)}
                if len(answers) < QUIET_CALLS or set(answers) != wanted:
                    raise LookupError(f"{route} reaches {answers}")
            return True

        eventually(have_settled, f"the calls reach {names}", despite=LookupError)
        print(f"after {len(self.calls)} calls, they reach {sorted(names)}")

    def wrong_calls(self):
        """Returns those that have failed, or have reached another service. A replica fails a call."""
        return [call for call in self.calls if not call.is_right]

    def close(self):
        self._stopped.set()
        self._thread.join()
        self._job_log.close()
