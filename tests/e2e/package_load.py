"""An application and its caller, for booted hosts."""

from contextlib import contextmanager

from tests.support.waiting import eventually

APPLICATION = "python3 -m http.server --bind 127.0.0.1 --directory /srv 9001"
LOAD = """
for _ in $(seq 20000); do
  curl --silent --max-time 20 --output /dev/null --write-out '%{http_code}\\n' URL >> statuses
  [ ! -e enough ] && sleep 0.05 || break
done
"""


@contextmanager
def no_failed_call(caller, url="127.0.0.1:9002", runner=""):
    """The shell expands `url` for each call. `runner` is a command that runs curl."""
    eventually(lambda: caller.run(f"{runner} curl --fail {url}"), "the first call", despite=AssertionError)
    load = caller.start(LOAD.replace("URL", url).replace("curl", f"{runner} curl", 1))
    yield
    caller.run("touch enough")
    load.wait()
    statuses = caller.run("cat statuses").split()
    print(f"{len(statuses)} calls")
    assert set(statuses) == {"200"}, [it for it in enumerate(statuses) if it[1] != "200"]
