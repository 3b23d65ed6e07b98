"""The ends of tokens that have started instances: docs/reference/secrets.md#the-lifecycle-of-a-token."""

import base64
import json
import random
import time

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ...system.kernel import KERNEL, sleep
from .. import procedures
from ..access import is_stored, unconfirmed_by
from ..application import Instance
from ..cluster import UPSTREAMS, NotPossible
from ..hosts import Host
from ..rights import Token
from ..steps import operation
from ..world import World
from . import revocations
from .backups import rotate_management_token
from .services import INSTANCES_MAX, any_instance, before_leaving
from .tokens import create_token

TTL_S = 60  # the shortest
SWEEP_S = 15.0  # the leader gets this long to delete an expired token
START_S = 10.0
ANY_SERVICE = 'service_prefix "" { policy = "write" } node_prefix "" { policy = "read" }'


def _log_in(world: World, draw: random.Random, service: str) -> Token | None:
    """A person logs in with a JWT, by an auth method of her own."""
    cluster = world.cluster
    name = world.new_name("corp-")
    shell = cluster.shell(draw)
    key = Ed25519PrivateKey.from_private_bytes(draw.randbytes(32))
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    config = {"JWTValidationPubKeys": [public], "JWTSupportedAlgs": ["EdDSA"], "BoundAudiences": ["weft"]}
    for path, body in (
        ("auth-method", {"Name": name, "Type": "jwt", "Config": config}),
        ("binding-rule", {"AuthMethod": name, "BindType": "service", "BindName": service}),
    ):
        if not shell.boot or cluster.ask(shell, "PUT", f"/v1/acl/{path}", body).status != 200:
            return None
    now = int(time.time())
    claims = {"sub": "alice", "aud": "weft", "iat": now, "exp": now + 300}
    signed = b".".join(_encode(json.dumps(part).encode()) for part in ({"alg": "EdDSA"}, claims))
    jwt = signed + b"." + _encode(key.sign(signed))
    login = {"AuthMethod": name, "BearerToken": jwt.decode()}
    answer = cluster.ask(cluster.shell(draw), "POST", "/v1/acl/login", login)
    world.check(answer.status == 200 or not world.is_calm, "commands", f"a login fails: {answer.body}")
    return Token(answer.body["AccessorID"], answer.body["SecretID"]) if answer.status == 200 else None


def _encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def start_with(world: World, draw: random.Random, token: Token | None, service: str) -> Instance:
    """Starts an instance with the token, and looks for a while whether it gets into service."""
    cluster = world.cluster
    if token is None:
        raise NotPossible
    if len(cluster.instances) >= INSTANCES_MAX:
        old = any_instance(world, draw)
        if len(cluster.instances_of(old.service)) > 1:
            before_leaving(world, old)
            cluster.retire(old)
    instance = cluster.deploy(host := cluster.shell(draw), service, token=token)
    supervisor = instance.sidecar.process

    def passes() -> bool:
        return bool(host.boot) and revocations.is_registered(world, host, instance, "passing")

    if supervisor and world.wait_until(passes, START_S):
        cluster.rights.on_in_service(instance, supervisor)
    return instance


def _any_service(draw: random.Random) -> str:
    return draw.choice(sorted(UPSTREAMS))


def note(world: World, token: Token | None) -> Token | None:
    """Lets a later step delete the token."""
    world.notes.setdefault("tokens", []).extend(filter(None, [token]))
    return token


@operation(weight=1.5)
def outlive_token(world: World, draw: random.Random) -> None:
    """A person starts an instance. Her token then expires, logs out or is rotated, which costs no call."""
    cluster = world.cluster
    service = _any_service(draw)
    match draw.choice(("expiry", "logout", "logout", "rotation")):
        case "expiry":
            token = note(world, create_token(world, draw, f"--service-identity {service} --ttl {TTL_S}s"))
            ends = KERNEL.now + TTL_S + SWEEP_S
            start_with(world, draw, token, service)
            cluster.rights.before_token_ends(token)
            if draw.random() < 0.5:
                sleep(max(0.0, ends - KERNEL.now))
        case "logout":
            start_with(world, draw, token := note(world, _log_in(world, draw, service)), service)
            cluster.rights.before_token_ends(token)
            _log_out(cluster.shell(draw), token)
        case "rotation":
            procedures.finish(world)
            token = Token(world.new_name("management-"), cluster.keys["management.token"].decode())
            start_with(world, draw, token, service)
            cluster.rights.before_token_ends(token)
            procedures.carry_out(world, rotate_management_token(world, draw))
            token.has_ended = True


def _log_out(shell: Host, token: Token) -> bool:
    if not shell.run(f"weft logout --token-file {token.copy_to(shell)}").exit_code:
        token.has_ended = True
    return bool(token.has_ended)


@operation(weight=1.5)
def delete_token(world: World, draw: random.Random) -> None:
    """Deletes a token that has started instances, also one that has ended, in any of the manual's ways."""
    cluster = world.cluster
    rights = world.cluster.rights
    used = [token for token in world.notes.get("tokens", ()) if rights.instances_of(token)]
    if used and draw.random() < 0.7:
        token = draw.choice(used)
    else:
        service = _any_service(draw)
        token = note(world, create_token(world, draw, f"--service-identity {service}"))
        start_with(world, draw, token, service)
    shell = cluster.shell(draw)
    instances = rights.instances_of(token)
    rights.before_token_ends(token)
    # An instance belongs to its machine if the list names its service.
    dependent = [held for held in instances if rights.is_listed(held.host, held.service) is False]
    command = f"weft acl token delete {token.accessor}"
    path = f"/v1/acl/token/{token.accessor}"
    way = draw.choice(("ask", "revoke", "revoke", "keep"))
    is_api = draw.random() < 0.4
    if way == "keep":
        if is_api:
            cluster.ask(shell, "DELETE", f"{path}?credentials=keep")
        else:
            shell.run(f"{command} --keep-credentials")
        return
    if way == "ask" and any(map(rights.has_served, dependent)) and world.is_calm:
        done = shell.run(command)
        is_named = done.exit_code and all(
            held.id in done.errors for held in dependent if rights.has_served(held)
        )
        world.check(is_named, "ownership", f"`{command}` does not refuse, and name what depends on the token")
        return
    for instance in instances:
        if rights.is_listed(instance.host, instance.service) is None:
            rights.doubt(instance)
    for instance in dependent:
        revocations.cast_out(world, instance)
    revocations.replace(world, draw, dependent)
    if is_api:
        if cluster.ask(shell, "DELETE", path).status == 200:
            revocations.on_revoked(world, shell, dependent, revocations.wait_for_push(world))
    elif is_stored(done := shell.run(f"{command} --revoke-credentials")):
        revocations.on_revoked(world, shell, dependent, unconfirmed_by(done))


@operation(weight=0.7)
def move_to_lists(world: World, draw: random.Random) -> None:
    """Instances share a token for all services, and their machines take them over. That costs no call."""
    cluster = world.cluster
    rights = world.cluster.rights
    token = world.notes.pop("services token", None)
    if token is None or token.has_ended is not False:
        name = world.new_name("any-service-")
        if cluster.run(draw, f"weft acl policy create {name} --rules '{ANY_SERVICE}'").exit_code:
            return
        token = create_token(world, draw, f"--policy {name}")
        for _ in range(2):
            start_with(world, draw, token, _any_service(draw))
        if draw.random() < 0.5:  # other steps come between
            world.notes["services token"] = token
            return
    if all(map(rights.hand_over, rights.instances_of(token))):
        rights.before_token_ends(token)
        done = cluster.run(draw, f"weft acl token delete {token.accessor}")
        token.has_ended = is_stored(done) or None
        is_refused = any(
            f"/{instance_id}" in done.errors for instance_id in rights.instances_of(token)
        ) and not is_stored(done)
        world.check(not is_refused, "ownership", f"a list names the service, but: {done.errors}")


@operation(weight=0.5)
def register_from_elsewhere(world: World, draw: random.Random) -> None:
    """A laptop without an agent runs `web`, which ends with its token."""
    cluster = world.cluster
    server = draw.choice(world.cluster.servers).host
    way = draw.choice(("expiry", "logout", "deletion"))
    flags = "--service-identity web" + f" --ttl {TTL_S}s" * (way == "expiry")
    token = _log_in(world, draw, "web") if way == "logout" else create_token(world, draw, flags)
    ends = KERNEL.now + TTL_S + SWEEP_S
    if token is None:
        return
    laptop = world.new_host("laptop")
    laptop.write("ca.pem", cluster.keys["ca.pem"])
    instance = cluster.deploy(laptop, "web", token=token)
    cluster.instances.remove(instance)
    instance.sidecar.may_fail = True
    world.promises.access.outcasts.append(instance)
    remote = f" --http-addr https://{server.ip}:8501 --ca-file ca.pem --token-file"
    instance.sidecar.command = instance.sidecar.command.replace(" --token-file", remote)
    instance.sidecar.restart()

    def is_gone() -> bool:
        path = f"/v1/agent/service/deregister/{instance}"
        return server.is_retired or cluster.ask(server, "PUT", path).status in (200, 404)

    def clean_up() -> None:
        laptop.switch_off()
        world.require(is_gone, f"{instance} is deregistered", 120, 5)

    world.chores.append(clean_up)
    world.before_restore.append(lambda: world.chores.append(clean_up))
    world.wait_until(
        lambda: revocations.is_registered(world, cluster.shell(draw), instance, "passing"), START_S
    )
    if way == "expiry":
        was_calm = world.is_calm
        sleep(max(0.0, ends - KERNEL.now))
        has_ended = was_calm and world.is_calm
    elif way == "logout":
        has_ended = _log_out(cluster.shell(draw), token)
    else:
        has_ended = is_stored(
            cluster.run(draw, f"weft acl token delete --revoke-credentials {token.accessor}")
        )
    if has_ended:
        revocations.on_revoked(world, cluster.shell(draw), [instance], revocations.wait_for_push(world))
