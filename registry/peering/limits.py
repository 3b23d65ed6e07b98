"""Sans-IO. Bounds and intervals of peering. docs/operating/peering.md states them."""

VERSION_OLDEST = VERSION_NEWEST = 1  # of the protocol

TOKEN_TTL_S_DEFAULT = 24 * 3600.0  # another team may have to use it
TOKEN_TTL_S_MAX = 30 * 24 * 3600.0  # as for join tokens
TOKEN_CHARS_MAX = 128 * 1024  # the roots in base64, and room
SERVER_ROOTS_CHARS_MAX = 64 * 1024  # dozens of certificates
SECRET_BYTES = 32
EPOCH_CHARS_MAX = 64
REASON_CHARS_MAX = 400  # text from a peer ends up in one line

HEARTBEAT_S = 1.0
SILENCE_S = 5.0  # without a new echo; longer than an election
RECONNECT_S = 4.0  # for a stream that has ended to come back, before the imports count as stale
STALE_S = 15.0  # older imports make a connected peering FAILING
CONNECT_S = 3.0  # TCP waits 4 s before its next SYN, so a new attempt is sooner
STAGGER_S = 0.25  # between addresses (RFC 8305, 5)
ANSWER_S = 10.0  # covers SILENCE_S, for which an old stream may hold the place
REDIAL_S_MIN, REDIAL_S_MAX = 0.05, 1.0  # a healed link is in use again within 5 s
REDIAL_REFUSED_S = 10.0  # each refusal is a line in the peer's audit log
CHECKPOINT_S = 30.0  # a new leader overstates the age of imports by at most this

FRAME_BYTES_MAX = 4 * 1024 * 1024  # what the gRPC listener takes
FRAMES_PER_S_MAX = 2000  # a faster peer waits
UPDATES_IN_FLIGHT_MAX = 16  # bounds the importer's queue
UPDATE_BYTES = 128 * 1024  # an update ends here, so that heartbeats pass on a slow link
UPDATE_BYTES_MAX = 3584 * 1024  # the largest service after a full update; fits one command
UPDATE_NAMES_MAX = 256
SERVICE_BYTES_MAX = 3 * 1024 * 1024  # thousands of instances
SERVICES_MAX = 10_000  # of one peer; their inventory fits one frame
IMPORT_BYTES_MAX = 128 * 1024 * 1024  # of one peer; every server keeps them in memory
REVOCATIONS_MAX = 20_000  # of one peer: 1.6 MiB
REFUSALS_KEPT_MAX = 100  # for the status
SLICE_S = 0.005  # of work between two turns of the event loop
