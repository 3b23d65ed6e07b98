"""Bounds on what costs us more than it costs the peer (CVE-2023-44487, CVE-2019-9511 to 9518).

Each kind of event fills its own bucket by what it costs us, and each bucket leaks once a second. Over the
brim the connection ends with ENHANCE_YOUR_CALM; well before, it gets little of our time (`restless`): who is
cut off at once comes again at once, and a slow flood costs nobody else. What belongs to the work that a
connection carries costs nothing or little, so that sound peers never fill a bucket:

- grpc-go, server and client, sends a PING for a DATA frame as soon as the last PING is answered, so with
  nearly each message, and SETTINGS each time that its window doubles: some eight between 64 KiB and 16 MiB
  (`internal/transport/bdp_estimator.go`; `updateFlowControl` in `http2_server.go`).
- grpc-java does the same (`FlowControlPinger` in `AbstractNettyHandler.java`).
- C-core does so too, but waits between two, 100 ms at first (`bdp_estimator.cc`).
- Node lets a program have 10 PINGs unanswered (`maxOutstandingPings`); nghttp2 and Envoy send them on a
  timer.
- grpc-go's server resets each stream that it answered before it read the end of the request (`finishStream`
  in `http2_server.go`): often we have ended that stream already.
- Every client of gRPC resets a call whose deadline has passed.
"""

from typing import Final, NamedTuple

from .errors import ConnectionFault, ErrorCode

RESETS_MAX, RESETS_PER_S = 4000, 400  # streams that the peer opened and reset, or that were malformed
CONTROL_MAX, CONTROL_PER_S = 1000, 500  # PING and SETTINGS: each makes us answer
EMPTY_MAX, EMPTY_PER_S = 1000, 500  # frames that say nothing: empty DATA, PRIORITY, unknown types
# A caller with too many resets is told to open no more streams, and those that are open go on. It may reset
# these as well, and what it sent before it was told: so much beyond RESETS_MAX ends the connection.
RESETS_LEAVING = 2048
# A broken rule costs as much as so many resets: sound peers break none, while they may cancel thousands.
FAULT_COST = 8
# A stream that is reset once it was answered, or once its time is over, cost what every call does. The reset
# itself is little: 6,400 calls a second may run out of time.
SPENT_COST = 1 / 16
# Who does not say a deadline may have one as well. A stream that was open for so long had its place among
# those that its caller may have open, which is what rapid resets do without.
HELD_S = 1.0
# Deadlines shorter than this are nobody's: with one of a nanosecond every reset would come after it. Clients
# round them up, and a call may wait on its way to us, so half of one counts as all of it.
DEADLINE_MIN_S, DEADLINE_SHARE = 0.005, 0.5
# Pieces of so few octets, and windows for so few while an answer waits, move next to nothing and cost as much
# as any at every hop (CVE-2019-9511). Sound callers have some, so nobody is cut off for them: who has many in
# a second gets little time, and the next hop is not overrun, where all callers' frames stand in one line.
DRIBBLE_BYTES: Final = 8
DRIBBLES_PER_S = 2000
SETTINGS_COST = 8  # in `control`: each goes through all open streams, and clients send a few in a minute
SETTINGS_BYTES_PER_COST = 64  # and each is read: one frame can hold 2,730
RENEWAL_COST = 50  # in `control`; a sidecar sends one for each of its certificates
CONTINUATIONS_MAX = 32  # frames of one header block
CONTINUATIONS_S = 10  # from its HEADERS to END_HEADERS; nothing else may come in between (slow headers)
STRAGGLERS_MAX = 4  # frames after our RST_STREAM that are nobody's fault: 1xx, head, trailers, reset
# 1xx heads of one answer are not flow-controlled. Each counts its octets as decoded (RFC 9113 section 6.5.2).
# Go's client bounds them by their octets too, at ten times as many (`MaxResponseHeaderBytes` of net/http).
INFORMATIONAL_BYTES_MAX = 1024 * 1024
BLOCK_BYTES_MAX = 128 * 1024  # of one header block as encoded; a list of 64 KiB is never longer
BLOCK_PER_LIST = 2  # where larger lists are taken; and so many octets in each of their frames, on average:
CONTINUATION_BYTES = 4096
NEVER = 1 << 31


class FloodThresholds(NamedTuple):
    """Up to these levels a connection is not restless."""

    resets: int
    control: int
    empty: int
    dribbles: int


# Whoever reaches a port on loopback: our own application, as far as anybody knows. A stranger on the network
# is one too until its certificate is proven, before which no frame of it is read. Cancelling more at once
# than this is allowed, and takes a little longer.
CALLER = FloodThresholds(resets=512, control=100, empty=100, dribbles=1000)
# A proven sidecar calls, and is called, for many. It cancels for them, but rolls its connection before it has
# reset so many (`proxy.upstream`); what its callers dribble was judged where they are.
PEER = FloodThresholds(resets=RESETS_MAX // 2, control=CONTROL_MAX // 2, empty=EMPTY_MAX // 2, dribbles=NEVER)
# Whom we call, mostly our own application: its answers come as they please, and their callers wait for them.
SERVER = FloodThresholds(resets=NEVER, control=CONTROL_MAX // 2, empty=EMPTY_MAX // 2, dribbles=NEVER)


class FloodGuard:
    """The buckets of one connection."""

    __slots__ = (
        "control",
        "dribbles",
        "empty",
        "ends",
        "opened",
        "resets",
        "restless",
        "thresholds",
        "written",
    )

    def __init__(self) -> None:
        self.thresholds = CALLER
        self.resets = 0.0
        self.control = self.empty = self.dribbles = 0
        self.restless = False
        self.written = 0  # octets that we had written at the last PING that cost nothing
        self.opened = 0  # streams that we had opened at the last `crossed`,
        self.ends = 0  # and how many of them may still be reset although they have ended

    def reset(self, cost: float = 1) -> None:
        self.resets += cost
        if self.resets > self.thresholds.resets:
            self.restless = True
        if self.resets > RESETS_MAX + RESETS_LEAVING:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too many streams reset")

    def pinged(self, written: int) -> None:
        """A PING wants an answer, and we have `written` so many octets besides such answers. One for whatever
        we send costs less than what it is about."""
        if written > self.written:
            self.written = written
        else:
            self.controlled()

    def controlled(self, cost: int = 1) -> None:
        self.control += cost
        if self.control > self.thresholds.control:
            self.restless = True
        if self.control > CONTROL_MAX:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too many PING or SETTINGS frames")

    def crossed(self, opened: int) -> None:
        """A server reset a stream that had ended: once for each of the `opened` is in order."""
        self.ends = min(self.ends + opened - self.opened, EMPTY_MAX)
        self.opened = opened
        if self.ends:
            self.ends -= 1
        else:
            self.said_nothing()

    def said_nothing(self) -> None:
        self.empty += 1
        if self.empty > self.thresholds.empty:
            self.restless = True
        if self.empty > EMPTY_MAX:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too many empty frames")

    def dribbled(self) -> None:
        self.dribbles += 1
        if self.dribbles > self.thresholds.dribbles:
            self.restless = True

    def second_passed(self) -> None:
        """The buckets leak."""
        self.dribbles = max(0, self.dribbles - DRIBBLES_PER_S)
        self.resets = max(0, self.resets - RESETS_PER_S)
        self.control = max(0, self.control - CONTROL_PER_S)
        self.empty = max(0, self.empty - EMPTY_PER_S)
        thresholds = self.thresholds
        self.restless = (
            self.resets > thresholds.resets
            or self.control > thresholds.control
            or self.empty > thresholds.empty
            or self.dribbles > thresholds.dribbles
        )
