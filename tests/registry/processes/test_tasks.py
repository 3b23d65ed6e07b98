"""What the failure of a background task means for a server."""

import asyncio

from registry.errors import NotReady
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until
from weft.kernel.troubles import TROUBLES
from weft_cli.commands.cluster_init import RENEW_POLL_S, with_certificate_renewal


async def test_renewal_of_the_certificate_goes_on_after_an_error_and_is_reported(virtual_clock):
    attempts = []

    async def renew_certificate():
        attempts.append(None)
        if len(attempts) == 1:
            raise OSError(24, "Too many open files")

    async with running_registry() as client:
        client.registry.secrets.renew_certificate = renew_certificate
        with_certificate_renewal(None, lambda _: None)(client.registry)
        await asyncio.sleep(2 * RENEW_POLL_S)
        await until(lambda: len(attempts) > 1, "the next attempt")
        assert ("task", "failing", "the server's certificate: Too many open files") in TROUBLES.current()


async def test_vital_task_that_finds_no_leader_does_not_die_unnoticed(virtual_clock):
    error = NotReady("there is no leader now")

    async def fail():
        raise error

    async with running_registry() as client:
        client.registry.tasks.spawn_vital(fail, "becoming ready")
        assert await asyncio.wait_for(client.registry.wait_failed(), 60) is error
