"""A unit's dynamic user may have neither HOME nor an entry in the user database."""

from weft.api_client import login_store
from weft.api_client.client import ApiClient


def test_user_without_a_home_has_no_saved_token(monkeypatch):
    for name in ("HOME", "XDG_STATE_HOME", login_store.VARIABLE):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)
    assert ApiClient("127.0.0.1:1").token == ""
