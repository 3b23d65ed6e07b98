"""Sans-IO. Bounds and intervals of peering. docs/operating/peering.md states them."""

VERSION_OLDEST = VERSION_NEWEST = 1  # of the protocol

TOKEN_TTL_S_DEFAULT = 24 * 3600.0  # long enough to hand the token to another team
TOKEN_TTL_S_MAX = 30 * 24 * 3600.0  # as for join tokens
TOKEN_CHARS_MAX = 128 * 1024  # the roots in base64, plus headroom
SERVER_ROOTS_CHARS_MAX = 64 * 1024  # dozens of certificates
SECRET_BYTES = 32
EPOCH_CHARS_MAX = 64
REASON_CHARS_MAX = 400  # a peer's error text is cut to this length

HEARTBEAT_S = 1.0
SILENCE_S = 5.0  # a stream ends after this long without a new echo; longer than an election
RECONNECT_S = 4.0  # time for a broken stream to reconnect before the imports count as stale
STALE_S = 15.0  # older imports make a connected peering FAILING
CONNECT_S = 3.0  # TCP would wait 4 s for its next SYN, so a new attempt is faster
STAGGER_S = 0.25  # between addresses (RFC 8305, 5)
ANSWER_S = 10.0  # must exceed SILENCE_S, because a dead stream may block a new one for that long
REDIAL_S_MIN, REDIAL_S_MAX = 0.05, 1.0  # a healed link is in use again within 5 s
REDIAL_REFUSED_S = 10.0  # a longer pause, because each refusal adds a line to the peer's audit log
CHECKPOINT_S = 30.0  # how often health is stored; a new leader overstates the imports' age by at most this

FRAME_BYTES_MAX = 4 * 1024 * 1024  # the gRPC listener's limit
FRAMES_PER_S_MAX = 2000  # we delay reading from a faster peer
UPDATES_IN_FLIGHT_MAX = 16  # bounds the importer's queue
UPDATE_BYTES = 128 * 1024  # the target size, small enough for heartbeats to pass on a slow link
UPDATE_BYTES_MAX = 3584 * 1024  # a full update plus the largest service; fits one command
UPDATE_NAMES_MAX = 256
SERVICE_BYTES_MAX = 3 * 1024 * 1024  # thousands of instances
SERVICES_MAX = 10_000  # per peer; their inventory fits one frame
IMPORT_BYTES_MAX = 128 * 1024 * 1024  # per peer; every server keeps the imports in memory
REVOCATIONS_MAX = 20_000  # per peer: 1.6 MiB
REFUSALS_KEPT_MAX = 100  # refused services that the peering's status lists
SLICE_S = 0.005  # the time to work before yielding to the event loop
