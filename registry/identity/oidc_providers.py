"""The requests to OpenID Connect providers. Each has a limit on time and size, and waits for no other."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus

import structlog

from weft.answers import Json
from weft.kernel import pem
from weft.kernel.aio import Tasks
from weft.kernel.errors import ConfigError
from weft.kernel.outgoing import outside
from weft.kernel.token_bucket import Buckets

from ..acl.key_set import DISCOVERY_PATH, InvalidKeyResponse, RemoteKeys, parse_json_object
from ..acl.secrets import HIDDEN
from ..limits.refusals import LOG_EVERY_S
from ..limits.sign_ins import SignInBudget
from . import oidc_messages as messages
from .errors import ProviderFailed, SignInPending
from .key_sets import FRESH_S, RETRY_DELAY_S, SOURCES_MAX, STALE_S
from .login_rules import TOKEN_BYTES_MAX, LoginRefused
from .oidc_config import OidcConfig
from .oidc_messages import DeviceGrant, Endpoints, InvalidAnswer, quoted
from .oidc_state import SignIn

log = structlog.get_logger(__name__)

_FAILURES = (outside.FetchFailed, InvalidAnswer, InvalidKeyResponse, ConfigError)
_CLIENT_ERRORS = ("invalid_client", "invalid_request")
_NO_USERINFO = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


@dataclass(slots=True)
class _Discovery:
    endpoints: Endpoints | None = None
    failure: str = ""
    fetched_at: float = float("-inf")
    asked_at: float = float("-inf")
    fetch: asyncio.Task[None] | None = None


class OidcProviders:
    """The HTTP client for OIDC providers: discovery, device authorization, tokens and userinfo.

    Each request raises ProviderFailed if the provider is at fault, and LoginRefused if it refuses the
    sign-in.
    """

    def __init__(self, monotonic: Callable[[], float], tasks: Tasks) -> None:
        self.callbacks = SignInBudget()
        self.polls = SignInBudget()  # devices that wait must not use up the budget of browsers
        self._monotonic = monotonic
        self._tasks = tasks
        self._discoveries: OrderedDict[RemoteKeys, _Discovery] = OrderedDict()
        self._log_lines = Buckets(1 / LOG_EVERY_S, 1, SOURCES_MAX)

    async def endpoints(self, provider: RemoteKeys) -> Endpoints:
        """Returns the provider's endpoints from its cached discovery document, which is refreshed when old.

        A fetch has its own task, so a caller that hangs up neither cancels it for the others nor causes
        another one.
        """
        known = self._discoveries.setdefault(provider, _Discovery())
        now = self._monotonic()
        self._discoveries.move_to_end(provider)
        if len(self._discoveries) > SOURCES_MAX:
            self._discoveries.popitem(last=False)
        if now - known.fetched_at >= FRESH_S and now - known.asked_at >= RETRY_DELAY_S:
            known.asked_at = now
            known.fetch = self._tasks.spawn(self._discover(provider, known), "OIDC discovery")
        if known.fetch and now - known.fetched_at >= STALE_S:
            await asyncio.shield(known.fetch)
        if known.endpoints is None or now - known.fetched_at >= STALE_S:
            raise ProviderFailed(known.failure)
        return known.endpoints

    async def _discover(self, provider: RemoteKeys, known: _Discovery) -> None:
        try:
            with self._blaming(provider):
                url = provider.url.rstrip("/") + DISCOVERY_PATH
                document = parse_json_object(await outside.get(url, roots_pem=_roots(provider)))
                known.endpoints = messages.parse_discovery(document, provider.url)
                known.fetched_at = self._monotonic()
        except ProviderFailed as error:
            known.failure = str(error)

    async def begin_device_flow(self, config: OidcConfig, secret: str, sign_in: SignIn) -> DeviceGrant:
        endpoints = await self.endpoints(config.provider)
        form = messages.requested_access(config, sign_in)
        with self._blaming(config.provider):
            return messages.parse_device_grant(await _post(endpoints.device, form, endpoints, config, secret))

    async def redeem(self, config: OidcConfig, secret: str, form: Mapping[str, str]) -> tuple[str, str]:
        """Exchanges a code for the ID token and the access token. Also raises SignInPending."""
        endpoints = await self.endpoints(config.provider)
        with self._blaming(config.provider):
            answer = await _post(endpoints.token, form, endpoints, config, secret)
            id_token = messages.get_text(answer, "id_token", TOKEN_BYTES_MAX)
            return id_token, messages.get_text(answer, "access_token", TOKEN_BYTES_MAX)

    async def userinfo(self, provider: RemoteKeys, access_token: str) -> Json | None:
        """Fetches the user's claims from the userinfo endpoint. Returns None if this client gets none."""
        if not (url := (await self.endpoints(provider)).userinfo):
            return None
        with self._blaming(provider):
            headers = {"Authorization": f"Bearer {access_token}"}
            response = await outside.request(url, headers=headers, roots_pem=_roots(provider))
            if response.status in _NO_USERINFO:
                log.warning("failed to read OIDC userinfo", url=url, error=f"status {response.status}")
                return None
            if response.status != HTTPStatus.OK:
                raise InvalidAnswer(f"{url}: the response status is {response.status}")
            return response.json()

    @contextmanager
    def _blaming(self, provider: RemoteKeys) -> Iterator[None]:
        try:
            yield
        except _FAILURES as error:
            now = self._monotonic()
            if self._log_lines.get(provider.url, now).take(1, now):
                log.warning("request to an OIDC provider failed", provider=provider.url, error=str(error))
            raise ProviderFailed(f"the identity provider {provider.url} failed: {error}") from None


async def _post(
    url: str, form: Mapping[str, str], endpoints: Endpoints, config: OidcConfig, secret: str
) -> Json:
    """POSTs a form to the provider as the auth method's OAuth client, and returns the JSON response.

    Errors are classified by their OAuth error code, since providers differ in the HTTP status.

    Okta refuses `client_id` beside Basic authentication. Entra ID takes a device for a public client, which
    must send `client_id` and no secret. So a step of the device flow is tried in both ways.
    """
    roots = _roots(config.provider)
    credentials = messages.basic_credentials(config.client_id, secret)
    public = {"client_id": config.client_id}
    if endpoints.takes_basic_auth:
        headers = {"Authorization": f"Basic {credentials}"}
        response = await outside.request(url, form=form, headers=headers, roots_pem=roots)
    else:
        response = await outside.request(
            url, form={**form, **public, "client_secret": secret}, roots_pem=roots
        )
    if "code" not in form and response.json().get("error") in _CLIENT_ERRORS:
        second = await outside.request(url, form={**form, **public}, roots_pem=roots)
        response = response if second.json().get("error") in _CLIENT_ERRORS else second
    answer = response.json()
    if response.status == HTTPStatus.OK and "error" not in answer:
        return answer
    code = answer.get("error")
    if code in (messages.PENDING, messages.SLOW_DOWN) and "device_code" in form:
        raise SignInPending(code)
    said = ": ".join(str(part) for part in (code, answer.get("error_description")) if part)
    said = quoted(messages.without_secret(said, secret).replace(credentials, HIDDEN))
    if code == "invalid_client" or response.status == HTTPStatus.UNAUTHORIZED:
        raise InvalidAnswer(f"it refuses the client ({said}); check OIDCClientID and OIDCClientSecret")
    if not code or response.status >= 500 or response.status == HTTPStatus.TOO_MANY_REQUESTS:
        raise InvalidAnswer(f"{url}: the response status is {response.status} ({said})")
    raise LoginRefused(f"{messages.REFUSALS.get(str(code), 'the provider has refused the sign-in')} ({said})")


def _roots(provider: RemoteKeys) -> str:
    return (
        provider.ca_pem and pem.stored_certificates(provider.ca_pem.encode(), "OIDCDiscoveryCACert").decode()
    )
