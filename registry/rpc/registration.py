"""weft.registration.v1: registration over gRPC, with the model and the checks of the HTTP API."""

from collections.abc import Awaitable, Callable
from typing import Any

import grpc
from multidict import CIMultiDict

from weft.identity.credential import Credential
from weft.kernel.addresses import host_of
from weft.pb.registration.v1 import registration_pb2 as pb
from weft.pb.registration.v1 import registration_pb2_grpc

from ..acl.caller import Caller
from ..api.http.origin import is_local_request
from ..identity.authenticator import Authenticator, resolve_caller
from ..identity.credentials import Credentials
from ..identity.machine_access import MachineAccess
from ..identity.management import METADATA_KEY
from ..local_services.permission import require_service_change
from ..local_services.registrations import LocalServices
from ..local_services.runner import CheckRunner
from ..replica.attempts import rely_on_rights, run_attempts
from ..replica.audit_context import AUDIT_TRAIL
from ..replica.port import Log
from .interceptor import grpc_peer_address
from .respond import abort

Context = grpc.aio.ServicerContext[Any, Any]


class Registration(registration_pb2_grpc.RegistrationServicer):
    """Registers instances of this node and mints their credentials."""

    def __init__(
        self,
        agent: LocalServices,
        runner: CheckRunner,
        credentials: Credentials,
        replica: Log,
        authenticator: Authenticator | None,
        machine: MachineAccess,
    ) -> None:
        self._machine = machine
        self._log = replica
        self._authenticator = authenticator
        self._agent = agent
        self._runner = runner
        self._credentials = credentials

    async def _authenticate(self, context: Context) -> Caller:
        """Returns the caller that the call's ACL token identifies, and records it for the audit log.

        Catches up with the leader first. Raises TokenUnknown, NotReady.
        """
        await self._log.read_index()
        token = (
            self._machine.resolve_local_secret(_token(context))
            if _is_local_caller(context)
            else _token(context)
        )
        caller = resolve_caller(self._authenticator, self._log.view(), token)
        if trail := AUDIT_TRAIL.get():
            trail.record_caller(caller)
        return caller

    async def _write[T](self, context: Context, work: Callable[[Caller], Awaitable[T]]) -> T:
        """Runs `work` under the rights of the call's token, and aborts the call with its errors."""

        async def attempt() -> T:
            caller = await self._authenticate(context)
            rely_on_rights(caller.conditions)
            return await work(caller)

        try:
            return await run_attempts(self._log.view, attempt)
        except Exception as error:
            await abort(context, error)

    async def Register(self, request: pb.RegisterRequest, context: Context) -> pb.RegisterResponse:
        async def register(caller: Caller) -> Credential:
            caller.require_token()
            is_here = _is_local_caller(context)
            registrant = self._machine.own_registrant(caller, _token(context), is_local=is_here)
            key = await self._agent.register(
                request.definition_json, caller, is_from_here=is_here, registrant=registrant
            )
            self._runner.sync()
            return await self._credentials.mint(key, caller.accessor_id)

        credential = await self._write(context, register)
        return pb.RegisterResponse(
            credential=pb.Credential(
                instance_key=credential.instance_key,
                secret=credential.secret,
                registry_ca_pem=credential.registry_ca_pem,
                registry_addresses=credential.registry_addresses,
                trust_domain=credential.trust_domain,
            )
        )

    async def Deregister(self, request: pb.DeregisterRequest, context: Context) -> pb.DeregisterResponse:
        await self._write(context, lambda caller: self._agent.deregister(request.service_id, caller))
        self._runner.sync()
        return pb.DeregisterResponse()

    async def RevokeCredential(
        self, request: pb.RevokeCredentialRequest, context: Context
    ) -> pb.RevokeCredentialResponse:
        async def revoke(caller: Caller) -> None:
            require_service_change(caller, self._agent.service(request.service_id))
            await self._credentials.revoke(self._agent.instance_key(request.service_id))

        await self._write(context, revoke)
        return pb.RevokeCredentialResponse()


def _token(context: Context) -> str:
    token = dict(context.invocation_metadata() or ()).get(METADATA_KEY, "")
    return token if isinstance(token, str) else ""


def _is_local_caller(context: Context) -> bool:
    """Whether the caller is on this machine, as the HTTP API decides it: by address and forwarding
    headers."""
    headers = ((key, value) for key, value in context.invocation_metadata() or () if isinstance(value, str))
    return is_local_request(host_of(grpc_peer_address(context.peer())), CIMultiDict(headers))
