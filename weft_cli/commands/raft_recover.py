"""`weft operator raft recover`: makes a cluster of one from a server that has lost its majority."""

from pathlib import Path

import click

from ..views.output import say


@click.command("recover")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    required=True,
    metavar="DIR",
    help="This server's data directory: /var/lib/weft-server under systemd. The server must be stopped.",
)
@click.option(
    "--yes", is_flag=True, help="Perform the recovery. Without --yes, only show where the log ends."
)
def recover(data_dir: Path, yes: bool) -> None:
    """Recover from the permanent loss of a majority.

    1. Stop all remaining servers.

    2. Run this command on each of them without --yes. It shows where the log ends.

    3. Choose the server with the highest term. If several have it, choose the highest index. Run the command
    there with --yes.

    4. Start that server. It is now a cluster of one and keeps all its data.

    5. Move the data directories of the other servers aside, and let them join as new servers. Under systemd,
    move /var/lib/private/weft-server, because /var/lib/weft-server is only a link to it.

    Writes that only the lost servers had are gone. The cluster gets a new id, so it refuses a lost server
    that comes back. Root may run the command: new files belong to the directory's owner.
    """
    import os

    from registry.backup import recovery

    state = recovery.recover(data_dir, os.urandom) if yes else recovery.standing(data_dir)
    members = ", ".join(f"{it.id} ({it.address})" for it in state.members)
    say(
        f"server {state.server_id}: log ends at term {state.term}, index {state.index}; "
        f"cluster {state.cluster_id} of {members or 'nobody'}"
    )
    if yes:
        say(
            "warning: revocations and rotations that only the lost servers had are undone; repeat them",
            err=True,
        )
    say("This server is now a cluster of one. Start it." if yes else "Nothing was changed; see --help")
