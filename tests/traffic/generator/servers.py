"""The kinds of servers. Both sides call the same ones, through real sockets."""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from tests.traffic.generator.process import Connection, Process
from tests.traffic.generator.scene import Action, Call, CallKind, Scene, ServerKind
from tests.traffic.generator.server_codecs import UNCAUGHT_500, WRONG_200, Request


class Job(NamedTuple):
    conn: Connection
    stream: int
    status: int
    cost_s: float = 0.0
    hold_s: float = 0.0
    is_watch: bool = False


class Server(Process):
    """Calls `on_call` with the number of each call that it reads, which may kill it."""

    def __init__(self, scene: Scene, port: int, on_call: Callable[[int], None]) -> None:
        super().__init__(scene.service, port)
        self.fault: Action | None = None  # one of ERROR_ACTIONS
        self.slowness = 1
        self._calls = scene.calls
        self._on_call = on_call

    def on_read(self, conn: Connection, requests: list[Request]) -> None:
        for request in requests:
            if request.number is not None:
                self._on_call(request.number)
            if self.is_dead:
                return
        if requests:
            self.take([self._job(conn, request) for request in requests])
        if self.is_attentive():
            self.flush(conn)

    def take(self, jobs: list[Job]) -> None:
        """Takes the requests of one read."""
        raise NotImplementedError

    def answer(self, job: Job, wait_s: float = 0.0) -> None:
        """Waiting occupies no worker."""
        if job.is_watch:
            job.conn.codec.begin(job.stream)
            self.flush(job.conn)
        if wait_s := wait_s + job.hold_s:
            self.after(wait_s, partial(self._finish, job))
        else:
            self._finish(job)

    def _finish(self, job: Job) -> None:
        job.conn.codec.finish(job.stream, job.status, has_begun=job.is_watch)
        self.flush(job.conn)

    def _job(self, conn: Connection, request: Request) -> Job:
        if request.number is None:
            return self._error(conn, request.stream, luck=0.5) or Job(conn, request.stream, 404)
        call = self._calls[request.number]
        if call.is_throttled:
            return Job(conn, request.stream, 429)
        if call.is_broken:
            return Job(conn, request.stream, self.service.error_status)
        if error := self._error(conn, request.stream, call.luck):
            return error._replace(cost_s=call.cost_s) if self.service.fails_late else error
        if call.due_status != 200 and self.fault is not Action.ADMIT_ALL:
            return Job(conn, request.stream, call.due_status)
        return self._work(conn, request.stream, call)

    def _work(self, conn: Connection, stream: int, call: Call) -> Job:
        return Job(conn, stream, 200, call.cost_s * self.slowness, call.hold_s, call.kind is CallKind.WATCH)

    def _error(self, conn: Connection, stream: int, luck: float) -> Job | None:
        """Returns what the present fault makes of a request, or None if the request escapes it."""
        match self.fault:
            case Action.FAIL:
                return Job(conn, stream, self.service.error_status)
            case Action.FAIL_SOME if luck < self.service.flaky_share:
                return Job(conn, stream, self.service.error_status)
            case Action.FAIL_SLOWLY:
                wait_s = self.service.error_wait_s * (0.2 + 1.6 * luck)
                return Job(conn, stream, self.service.error_status, hold_s=wait_s)
            case Action.LOSE_ROUTES:
                return Job(conn, stream, 404)
            case Action.REJECT_ALL:
                return Job(conn, stream, 403)
            case Action.RAISE:
                return Job(conn, stream, UNCAUGHT_500)
            case Action.ANSWER_WRONGLY:
                return Job(conn, stream, WRONG_200)
        return None


class SyncWorkers(Server):
    """Like gunicorn. A worker accepts one connection, answers even if the caller has left, and closes."""

    def accepts(self) -> bool:
        return self.runs() and len(self.connections) < self.service.workers

    def take(self, jobs: list[Job]) -> None:
        (job,) = jobs
        self.stop_reading(job.conn)
        self.after(job.cost_s, partial(self.answer, job))


class ThreadPool(Server):
    """Like grpcio. One thread reads at once. Workers skip cancelled calls, but finish what they began."""

    def __init__(self, scene: Scene, port: int, on_call: Callable[[int], None]) -> None:
        super().__init__(scene, port, on_call)
        self.idle_workers = self.service.workers
        self._queue: deque[Job] = deque()

    def take(self, jobs: list[Job]) -> None:
        self._queue += jobs
        self._dispatch()

    def _dispatch(self) -> None:
        while self._queue and self.idle_workers:
            job = self._queue.popleft()
            if job.conn in self.connections and job.stream not in job.conn.codec.cancelled:
                self.idle_workers -= 1
                self.after(job.cost_s, partial(self._on_done, job))

    def _on_done(self, job: Job) -> None:
        self.idle_workers += 1
        self.answer(job)
        self._dispatch()


class Shedding(ThreadPool):
    """Has no queue, and refuses a call at once if all workers are busy."""

    def take(self, jobs: list[Job]) -> None:
        for job in jobs:
            if self.idle_workers:
                super().take([job])
            else:
                self.answer(Job(job.conn, job.stream, 503))


class EventLoop(Server):
    """Like Node. It works through all the requests of one read, and only then writes, reads or accepts."""

    _is_blocked = False

    def is_attentive(self) -> bool:
        return self.runs() and not self._is_blocked

    def take(self, jobs: list[Job]) -> None:
        self.block(jobs, [])

    def block(self, jobs: list[Job], later: list[Job]) -> None:
        self._is_blocked = True
        blocked_s = sum(it.cost_s for it in jobs) * self.service.blocking_share
        self.after(blocked_s, partial(self._unblock, jobs, later), once=self.runs)

    def _unblock(self, jobs: list[Job], later: list[Job]) -> None:
        self._is_blocked = False
        for job in jobs:
            self.answer(job, job.cost_s * (1 - self.service.blocking_share))
        self.flush(jobs[0].conn)
        if later:
            self.take(later)


class OneThread(EventLoop):
    """A blocking HTTP/2 server. It writes each response when it is ready, and reads when it has no work."""

    def take(self, jobs: list[Job]) -> None:
        self.block(jobs[:1], jobs[1:])


_KINDS = {
    ServerKind.THREAD: OneThread,
    ServerKind.POOL: ThreadPool,
    ServerKind.LOOP: EventLoop,
    ServerKind.SHEDDING: Shedding,
}


def start_server(scene: Scene, port: int, on_call: Callable[[int], None]) -> Server:
    kind = SyncWorkers if scene.service.has_sync_workers else _KINDS[scene.service.kind]
    return kind(scene, port, on_call)
