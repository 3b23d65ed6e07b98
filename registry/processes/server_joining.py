"""A new server redeems its join token for the cluster's current secrets."""

import asyncio
import ssl
import time
from http import HTTPStatus

import aiohttp

from weft.host.systemd import notify
from weft.kernel import trust
from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, Unavailable, WeftError
from weft.kernel.limits import PRIVATE_FILE_BYTES_MAX
from weft.kernel.outgoing.bodies import BodyTooLarge, read_all
from weft.kernel.outgoing.sessions import open_session

from ..agent.join.joining import discover_root
from ..identity.cluster_secrets import ClusterSecrets
from ..identity.join_text import ServerJoinText

REQUEST_TIMEOUT_S = 15.0  # the timeout of one join request; long enough to outlast an election
TIMEOUT_S = 30.0  # how long to retry the join; then the start fails, and systemd restarts the server
RETRY_S = 1.0
PATH = "/v1/join/server"


async def fetch_secrets(text: ServerJoinText, node: str, asker: str) -> ClusterSecrets:
    """Redeems the join token for the cluster's secrets, trying each server that the token lists. Raises
    ConfigError on a refusal, and Unavailable after TIMEOUT_S."""
    ends = time.monotonic() + TIMEOUT_S
    body = {"ID": text.token.id, "Secret": text.token.secret, "Node": node, "Asker": asker}
    while True:
        reasons = []
        for server in text.servers:
            try:
                status, answer = await _request_join(server, text, body)
            except WeftError as error:
                reasons.append(str(error))
                continue
            if status == HTTPStatus.OK:
                return ClusterSecrets.parse(answer, f"the answer of {server}")
            reasons.append(f"{server} refuses: {' '.join(answer.decode(errors='replace').split())[:300]}")
            if status == HTTPStatus.FORBIDDEN:
                raise ConfigError(reasons[-1]).with_code(Code.SERVER_TOKEN_NEEDED)
            if status == HTTPStatus.BAD_REQUEST:
                raise ConfigError(reasons[-1])
        if time.monotonic() >= ends:
            raise Unavailable(
                f"no server accepted the join token ({'; '.join(reasons)}): start the cluster's servers, or "
                "create another token with: weft join-token create --server"
            ).with_code(Code.SERVER_TOKEN_NEEDED)
        notify(f"STATUS=has not joined yet: {reasons[-1]}"[:500])
        await asyncio.sleep(RETRY_S)


async def _request_join(server: str, text: ServerJoinText, body: dict[str, str]) -> tuple[int, bytes]:
    """Sends one join request, and returns the response's status and body. The request holds a secret, so the
    server's certificate must chain to the root that the token pins."""
    context = trust.client_context()
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Skip the host name check: the name contains the datacenter, which we do not know yet. Skipping is safe,
    # because the pinned root signs only the servers of one datacenter.
    context.check_hostname = False
    context.load_verify_locations(cadata=await discover_root(server, text.token.pins))
    try:
        async with (
            open_session(timeout=aiohttp.ClientTimeout(REQUEST_TIMEOUT_S)) as session,
            session.put(f"https://{server}{PATH}", json=body, ssl=context, allow_redirects=False) as answer,
        ):
            return answer.status, await read_all(answer.content, PRIVATE_FILE_BYTES_MAX)
    except (aiohttp.ClientError, BodyTooLarge, TimeoutError, OSError) as error:
        raise Unavailable(f"{server} does not answer ({str(error) or type(error).__name__})") from None
