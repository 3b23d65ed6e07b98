"""Bounds and intervals of peering. docs/reference/peering.md states them. Sans-IO."""

TOKEN_TTL_S_DEFAULT = 24 * 3600.0  # long enough to hand the token to another team
TOKEN_TTL_S_MAX = 30 * 24 * 3600.0  # as for join tokens
TOKEN_CHARS_MAX = 128 * 1024  # room for the root certificates in base64, plus headroom
SERVER_ROOTS_CHARS_MAX = 64 * 1024  # dozens of certificates
SECRET_BYTES = 32
EPOCH_CHARS_MAX = 64
VERSION_CHARS_MAX = 64
REASON_CHARS_MAX = 400  # a peer's error text is cut to this length

HEARTBEAT_S = 1.0
HEARTBEAT_TIMEOUT_S = 5.0  # a stream ends if the peer echoes no heartbeat for this long; outlasts an election
RECONNECT_S = 4.0  # time for a broken stream to reconnect before the imports count as stale
STALE_S = 15.0  # a connected peering is FAILING once its imports are older than this
CONNECT_TIMEOUT_S = 3.0  # the dial time-out; a new dial is faster than TCP's next SYN, 4 s later
STAGGER_S = 0.25  # the delay before dialling the next address in parallel (RFC 8305, 5)
# Must exceed HEARTBEAT_TIMEOUT_S, during which a dead stream blocks a new one.
REPLY_TIMEOUT_S = 10.0
REDIAL_S_MIN = 0.05  # the first back-off between dials
REDIAL_S_MAX = 1.0  # the longest, so that a repaired link is in use within 5 s
REDIAL_REFUSED_S = 10.0  # the pause after a refusal; long, because the peer's audit log records each one
# How often a peering's health is stored. A new leader overstates the imports' age by at most this much.
CHECKPOINT_S = 30.0

FRAME_BYTES_MAX = 4 * 1024 * 1024  # the gRPC listener's limit
FRAMES_PER_S_MAX = 2000  # reading slows down if a peer sends more
UPDATES_IN_FLIGHT_MAX = 16  # the most unacknowledged updates; bounds the importer's queue
UPDATE_BYTES = 128 * 1024  # an update's usual size; small, so that heartbeats get through a slow link
UPDATE_BYTES_MAX = 3584 * 1024  # room for UPDATE_BYTES plus the largest service; fits one Raft command
UPDATE_NAMES_MAX = 256
SERVICE_BYTES_MAX = 3 * 1024 * 1024  # the largest exported service, enough for thousands of instances
SERVICES_MAX = 10_000  # the most imported services per peer, so that their list fits one frame
IMPORT_BYTES_MAX = 128 * 1024 * 1024  # per peer; every server keeps the imports in memory
SHARED_TOKENS_MAX = 25_000  # per peer, so that their list fits one frame beside that of the services
ROLE_BYTES_MAX = 128 * 1024  # the rules of one shared role
TOKEN_BYTES_MAX = 20 * 1024  # a shared token with the most roles and the longest texts
REVOCATIONS_MAX = 20_000  # per peer: 1.6 MiB
REFUSALS_KEPT_MAX = 100  # a peering's status lists at most this many refused services
SLICE_S = 0.005  # the time to work before yielding to the event loop
