"""Where the unit of a server keeps its files."""

DATA_DIR = "/var/lib/weft-server"
SERVER_STATE = "/var/lib/private/weft-server"  # the real directory; DATA_DIR is a symlink to it
SERVERS_JOIN = "/etc/weft/server/servers.join"
