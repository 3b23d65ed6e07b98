"""Changes of a gRPC service with 50 methods. Half of them kill only the rare method `Pay`."""

from contextlib import closing
from functools import partial

from tests.changes.working_mesh import BEFORE, DURING, STRICT, WorkingMesh, running_site
from tests.support.control_plane.changes import entry
from tests.support.data_plane.ingress import definition
from tests.support.data_plane.scripted import Calls, Peer, grpc, refuses, serves, silent
from tests.support.processes import free_port
from tests.support.protocols.wire import dial
from weft_instance.supervisor.instance import Upstream

OK, NOT_FOUND, DENIED, UNIMPLEMENTED, INTERNAL = 0, 5, 7, 12, 13
PAY, BROKEN, FLAKY, SEARCH = (f"/shop.Till/{it}" for it in ("Pay", "Broken", "Flaky", "Search"))
OTHERS = [BROKEN, FLAKY, SEARCH, *(f"/shop.Till/Method{it}" for it in range(46))]
# The percentages of OK, NOT_FOUND and INTERNAL, before and after any change.
ODDS, USUAL_ODDS = (
    {PAY: (100, 0, 0), BROKEN: (0, 0, 100), FLAKY: (80, 0, 20), SEARCH: (50, 50, 0)},
    (98, 1, 1),
)
RATES = {"Pay": 0.4, "others": 30}
PAY_CALLS, REPORT_S = 10, 3  # the undo is due within REPORT_S of the tenth bad call
VERSIONS = {
    "old": serves(),
    "good": serves(),
    "failing": refuses(INTERNAL),
    "lacking": refuses(UNIMPLEMENTED),
    "denying": refuses(DENIED),
    "hanging": silent,
}


def resolver(version):
    subsets = {it: {"Filter": f"Service.Meta.version == {it}"} for it in (*VERSIONS, "absent")}
    return entry("resolver", "till", Subsets=subsets, DefaultSubset=version)


def router(*routes):
    rows = [{"Match": {"HTTP": {"PathExact": path}}, "Destination": to} for path, to in routes]
    return entry("router", "till", Routes=rows)


def denial(path):
    rules = [
        {"Action": "deny", "HTTP": {"PathExact": path}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
    ]
    return entry("intentions", "till", Sources=[{"Name": "web", "Permissions": rules}])


LIMITED = {"RequestTimeout": "2s"}
RETRIED = {"NumRetries": 3, "RetryOn": ["internal"]}
FOLDER = [
    entry("defaults", "till", Protocol="grpc"),
    resolver("old"),
    router((PAY, LIMITED)),
    denial("/a.B/C"),
]
HARMFUL = {
    "a version whose Pay fails": resolver("failing"),
    "a version without Pay": resolver("lacking"),
    "a version that denies Pay": resolver("denying"),
    "a version whose Pay hangs": resolver("hanging"),
    "a permission that denies Pay": denial(PAY),
    "Pay's route leads to no instance": router((PAY, {"ServiceSubset": "absent"})),
}
HARMLESS = {
    "a good version": resolver("good"),
    "a permission that denies an unused method": denial("/a.B/D"),
    "Pay's route leads to a good version": router((PAY, {"ServiceSubset": "good"})),
    "a broken method takes the position of Pay's route": router((BROKEN, LIMITED), (PAY, LIMITED)),
    "a new route for a method with many NOT_FOUND": router((PAY, LIMITED), (SEARCH, LIMITED)),
    "retries for a flaky method": router((PAY, LIMITED), (FLAKY, RETRIED)),
}
CHANGES = HARMFUL | HARMLESS


class MethodSite(WorkingMesh):
    def __init__(self, client, stack, seed, folder):
        super().__init__(client, stack, seed)
        self.folder, self.rates, self._port = folder, RATES, free_port()
        self.clients = {"Pay": partial(self._invoke, [PAY]), "others": partial(self._invoke, OTHERS)}

    async def _start_applications(self):
        definitions = [
            definition("web", free_port(), [Upstream("till", self._port).to_json()]) | {"ID": "web"}
        ]
        for version, pay in VERSIONS.items():
            app = await Peer(None, partial(_answer, pay), plain=True).start()
            self._stack.callback(app.close)
            definitions.append(definition("till", app.port) | {"ID": version, "Meta": {"version": version}})
        return definitions

    async def start(self):
        await super().start()
        self._grpc = Calls(self._stack.enter_context(closing(await dial(self._port))))
        self._stack.push_async_callback(self._stop_calls)

    async def _invoke(self, paths):
        path = self._rng.choice(paths)
        (status,) = self._rng.choices((OK, NOT_FOUND, INTERNAL), ODDS.get(path, USUAL_ODDS))
        return await self._grpc.status(grpc(path, wanted=status, grpc_timeout="2S")) == str(status)


def _answer(pay, wire, sid):
    head = wire.heard(sid).blocks[0]
    (pay if head[":path"] == PAY else refuses(int(head["wanted"])))(wire, sid)


def election_of(seed):
    return ("", BEFORE, "", DURING, "")[seed // len(CHANGES) % 5]


async def judged(seed):
    """Returns the change, its trial, and the promise that it breaks, if any. Each change gets the mode in
    which the watch errs more easily. A new leader lacks the methods' figures, so it need only not pass it."""
    text, changed = list(CHANGES.items())[seed % len(CHANGES)]
    is_routed = changed["Kind"] == "service-router"
    folder = [it for it in FOLDER if is_routed or it["Kind"] != "service-router"]
    entries = [changed if it["Kind"] == changed["Kind"] else it for it in folder]
    election = election_of(seed)
    async with running_site(seed, partial(MethodSite, folder=folder), election) as site:
        options = {"Watch": "90s"} if text in HARMFUL else {"Watch": "45s", **STRICT}
        trial = await site.trial(entries, election=election, **options)
    is_undone, name = trial.outcome == "undone", "route till/0" if is_routed else PAY[1:]
    if text in HARMLESS:
        broken = {
            "undone without harm": is_undone,
            "calls failed": trial.harm != "none",
            "not passed": trial.exit_code and election != DURING,
        }
    elif election == DURING:
        broken = {"exit 0 despite an outage": not trial.exit_code, "not named": name not in trial.reason}
    else:
        bad = [it for it in site.calls["Pay"] if not it.is_good]
        overdue = [it for it in bad if it.began_s + it.took_s + REPORT_S < bad[0].began_s + trial.after_s]
        broken = {
            "not undone in time": not is_undone or len(overdue) >= PAY_CALLS,
            "not named": name not in trial.reason,
            "calls fail after the undo": is_undone and not trial.recovered,
        }
    return text, trial, ", ".join(it for it in broken if broken[it])
