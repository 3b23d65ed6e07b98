"""Asks again for a client's token where it came from: a file, a saved login, or the machine."""

from contextlib import suppress

from ..kernel.errors import ConfigError, WeftError
from ..kernel.files import read_token
from . import local_secret, login_store
from .client import ApiClient


class TokenSource:
    """The source of the token with which `api` began. Its methods block, and return "" for no news.

    Only a change counts. So a unit's copy of its token file does not undo a token from `weft enable`.
    """

    def __init__(self, api: ApiClient) -> None:
        self._api = api
        self.file = api.token_file
        self.taken = api.token if self.file else ""  # the file's last token that was put to use

    def read_file(self) -> str:
        """Returns the file's token if it is new. Raises ConfigError."""
        if self.file is None or not self.file.is_file():  # a pipe gives its token only once
            return ""
        token = read_token(self.file, may_be_empty=True)
        return "" if token == self.taken else token

    def look_up(self) -> str:
        """Returns the token that a new command would find by itself."""
        api = self._api
        if api.local_secret:
            try:
                if secret := local_secret.find(api, api.local_secret.entry).secret:
                    return secret
            except WeftError:  # the agent or the servers cannot tell now
                return ""
        with suppress(ConfigError):
            return login_store.token_for(api.login_client().registry) if api.uses_login else ""
        return ""
