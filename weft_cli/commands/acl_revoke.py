"""`weft acl token delete --everything`: revokes all access in several clusters, and lists what remains."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import click

from weft.answers.acl import HeldToken, Holdings, NamedPerson
from weft.api_client import cluster_store
from weft.api_client.client import ApiClient, ApiError, TooOld
from weft.kernel.codes import Code
from weft.kernel.errors import WeftError
from weft.protocol import holders

from ..client.enforcement import confirm_enforced, expect
from ..client.holdings import Holder, fetch_holdings, require_one_issuer
from ..client.shared_roles import affected_peers, unconfirmed_peers
from ..client.writes import was_deleted, write
from ..views import survivors
from ..views.output import show_result
from ..views.survivors import Kind, Survivor

ACCEPTABLE = [kind.value for kind in Kind if kind is not Kind.FAILED]


@dataclass
class Revocation:
    """The progress of a revocation in one cluster. A failure is recorded, and stops no other step."""

    api: ApiClient
    holder: Holder
    before: Holdings | None = None  # the first listing; None if the cluster did not answer
    latest: Holdings | None = None  # the latest listing; None if that request failed
    peers: set[str] = field(default_factory=set)  # the peers that must drop a deleted token
    ended: dict[str, list[str]] = field(
        default_factory=lambda: {"Deleted": [], "Blocked": [], "Credentials": [], "Sessions": []}
    )
    people: list[NamedPerson] = field(default_factory=list)  # the named logins of all listings
    errors: list[str] = field(default_factory=list)
    was_deleted: bool = False  # the cluster remembers an earlier deletion of the token

    @property
    def name(self) -> str:
        return self.api.cluster or (self.before and self.before["Datacenter"]) or self.api.registry

    def survey(self) -> None:
        self.latest = None
        with self._recording_failure("could not list what they hold"):
            self.latest = fetch_holdings(self.api, self.holder)
            self.before = self.before or self.latest
            self.people += self.latest["People"] if self.holder.subject else []

    def end(self, *, imported: bool) -> None:
        """Revokes the tokens that `survey` last found, with their credentials and sessions.

        Tokens imported from peers are included only with `imported`. A token is revoked before its sessions,
        so that it can obtain nothing more.
        """
        if not self.latest:
            return
        for token in self.latest["Tokens"]:
            if imported or "@" not in token["AccessorID"]:
                with self._recording_failure(f"could not revoke token {token['AccessorID']}"):
                    self._end_token(token)
                for session in token["Sessions"]:
                    with self._recording_failure(f"could not destroy session {session}"):
                        self.api.call("PUT", f"/v1/session/destroy/{session}")
                        self.ended["Sessions"].append(session)

    def _end_token(self, token: HeldToken) -> None:
        accessor = token["AccessorID"]
        is_stored = not token.get("Ended")
        if is_stored and "Home" in token and not token["Blocked"]:
            with _unless_gone():
                write(self.api, "PUT", f"/v1/acl/block/{accessor}", is_quiet=True)
                self.ended["Blocked"].append(accessor)
        with _unless_gone():
            write(self.api, "DELETE", f"/v1/acl/token/{accessor}", {"credentials": "revoke"}, is_quiet=True)
            self.ended["Deleted"] += [accessor] if is_stored and "Home" not in token else []
            self.peers |= affected_peers(self.api)
            if (revoked := holders.from_headers(self.api.response_headers)) is None:
                raise TooOld("the credentials of the deleted token")
            names = list(dict.fromkeys((*token["Credentials"], *revoked.names)))
            more = revoked.total - len(names)
            self.ended["Credentials"] += names + [f"{more} more instances"] * (more > 0)

    def await_peers(self) -> None:
        """Waits for connected peers to drop the deleted tokens, so that those need not be blocked there."""
        with suppress(WeftError):  # each peer is queried directly, or reported as not queried
            unconfirmed_peers(self.api, self.peers)

    def confirm(self) -> list[str]:
        """Returns the places that do not confirm. The peers have been asked directly."""
        if self.latest and not any(self.ended.values()):  # this may repeat a revocation
            accessor = self.holder.accessor
            self.was_deleted = bool(accessor and was_deleted(self.api, "token", accessor))
            if not self.was_deleted:
                expect(self.api, "revocations&tokens")
        return confirm_enforced(self.api, lambda query: not query.startswith("shared-with="))

    def find_survivors(self) -> Iterator[Survivor]:
        yield from (Survivor(Kind.FAILED, self.name, error) for error in dict.fromkeys(self.errors))
        if self.before and self.latest:
            yield from survivors.still_held(self.name, self.latest)
            yield from survivors.beyond_tokens(self.name, self.before, self.latest)
            if self.ended["Credentials"]:
                yield from survivors.cut_off_peers(self.name, self.latest)

    @property
    def has_match(self) -> bool:
        was_found = self.before and (self.before["Tokens"] or self.before["Made"])
        return bool(was_found) or self.was_deleted or any(self.ended.values())

    @contextmanager
    def _recording_failure(self, what: str) -> Iterator[None]:
        try:
            yield
        except WeftError as error:
            self.errors.append(f"{what}: {error}")


@contextmanager
def _unless_gone() -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        if not error.has_code(Code.NOT_FOUND):
            raise


def revoke_everything(apis: Sequence[ApiClient], holder: Holder, accept: Sequence[str], form: str) -> None:
    """Revokes the tokens, credentials and sessions of `holder` in each cluster, and prints what still works.

    Raises ClickException if any access remains whose kind is not in `accept`.
    """
    clusters = [Revocation(api.without_waiting(), holder) for api in apis]
    for cluster in clusters:
        cluster.survey()
    if holder.subject:
        require_one_issuer(
            [token for cluster in clusters if cluster.before for token in cluster.before["Tokens"]]
        )
    _end_everywhere([cluster for cluster in clusters if cluster.before])
    unconfirmed = [
        {"Cluster": cluster.name, "Text": text} for cluster in clusters for text in cluster.confirm()
    ]
    left = [
        *(survivor for cluster in clusters for survivor in cluster.find_survivors()),
        *_find_gaps(holder, clusters),
        *_find_namesakes(holder, clusters),
    ]
    accepted = {*accept, Kind.LOGIN.value}  # no command can rule out a new login, so that is only printed
    kinds = sorted({survivor.kind.value for survivor in left} - accepted)
    document = {
        "Complete": not kinds and not unconfirmed,
        "Clusters": [
            {
                "Cluster": cluster.name,
                "Answered": bool(cluster.latest),
                "Matched": cluster.has_match,
                **cluster.ended,
            }
            for cluster in clusters
        ],
        "Survivors": [
            {"Kind": survivor.kind, "Cluster": survivor.cluster, "Text": survivor.text} for survivor in left
        ],
        "Unconfirmed": unconfirmed,
        "Unchecked": survivors.UNCHECKED,
    }
    lines = [line for cluster in clusters for line in _format_ended(cluster)]
    lines += ["Survives:"] * bool(left or unconfirmed)
    lines += [f"  [unconfirmed] {row['Cluster']}: {row['Text']}" for row in unconfirmed]
    lines += [f"  [{survivor.kind}] {survivor.cluster}: {survivor.text}" for survivor in left]
    lines.append(f"Not checked: {survivors.UNCHECKED}")
    if document["Complete"]:
        lines.append(_format_success(holder, clusters))
    show_result(form, document, *lines)
    if kinds:
        remedy = (
            "repeat the command" if Kind.FAILED in kinds else "or pass --accept for what you have checked"
        )
        raise click.ClickException(
            f"the revocation is incomplete ({', '.join(kinds)}); follow the lines above, {remedy}"
        )


def _end_everywhere(clusters: Sequence[Revocation]) -> None:
    for cluster in clusters:
        cluster.end(imported=False)
    for cluster in clusters:
        cluster.await_peers()
    for cluster in clusters:
        cluster.survey()
        cluster.end(imported=True)
    for cluster in clusters:
        if cluster.latest:
            cluster.survey()


def _find_gaps(holder: Holder, clusters: Sequence[Revocation]) -> Iterator[Survivor]:
    """Yields an item for each relevant cluster that was not queried, and one if `holder` matched nothing."""
    asked = {cluster.name: cluster.before for cluster in clusters if cluster.before}
    peers = {
        survivor.cluster: survivor
        for survivor in survivors.unasked_peers(
            asked, [cluster.name for cluster in clusters if not cluster.before]
        )
    }
    yield from peers.values()
    if holder.subject:  # a person may log in anywhere, while only peers accept a token
        addresses = {cluster.api.registry for cluster in clusters}
        others = {
            cluster.address: name
            for name, cluster in cluster_store.read().items()
            if cluster.address not in addresses
        }
        text = "it is in `weft cluster list`, and was not asked; add it to --cluster"
        yield from (Survivor(Kind.UNASKED, name, text) for name in others.values() if name not in peers)
    if asked and not any(cluster.has_match for cluster in clusters):
        text = f"nothing of {holder} was found; check the spelling, unless it is revoked already"
        text += f"; {survivors.SUBJECT_HINT}" if holder.subject else ""
        yield Survivor(Kind.UNMATCHED, ", ".join(asked), text)


def _find_namesakes(holder: Holder, clusters: Sequence[Revocation]) -> Iterator[Survivor]:
    """Yields the other logins that bear a name which the person has in any cluster, or the given subject."""
    hers = (person for cluster in clusters for person in cluster.people if holder.is_person(person))
    names = {str(holder).casefold(), *(person["Name"].casefold() for person in hers)}
    for cluster in clusters:
        yield from dict.fromkeys(
            survivors.namesake(cluster.name, person)
            for person in cluster.people
            if person["Name"].casefold() in names and not holder.is_person(person)
        )


def _format_success(holder: Holder, clusters: Sequence[Revocation]) -> str:
    sentences = []
    if matched := ", ".join(cluster.name for cluster in clusters if cluster.has_match):
        sentences.append(f"Revoked the tokens, credentials and sessions of {holder} in {matched}.")
    if unmatched := ", ".join(cluster.name for cluster in clusters if not cluster.has_match):
        sentences.append(f"Nothing of {holder} was found in {unmatched}.")
    return " ".join(sentences)


def _format_ended(cluster: Revocation) -> list[str]:
    verbs = {
        "Deleted": "deleted token",
        "Blocked": "blocked token",
        "Credentials": "revoked",
        "Sessions": "destroyed session",
    }
    if cluster.before and not cluster.has_match:
        return [f"{cluster.name}: nothing matched {cluster.holder}"]
    lines = [f"{cluster.name}: {verbs[key]} {name}" for key, names in cluster.ended.items() for name in names]
    return lines or [f"{cluster.name}: {'nothing was revoked' if cluster.before else 'no answer'}"]
