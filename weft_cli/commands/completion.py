"""`weft completion`: prints the completion script for a shell."""

import click

from ..views.output import show_text

VARIABLE = "_WEFT_COMPLETE"  # the shell sets this to request completions from click
EPILOG = """
\b
bash, in ~/.bashrc:                         source <(weft completion bash)
zsh, in ~/.zshrc, after compinit:           source <(weft completion zsh)
fish, in ~/.config/fish/completions:        weft completion fish > weft.fish

The script fetches service and instance names from the registry at WEFT_HTTP_ADDR. It waits one second at
most.
"""


@click.command(epilog=EPILOG)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def command(shell: str) -> None:
    """Print the completion script for SHELL."""
    from click.shell_completion import get_completion_class

    from ..program import root

    completer = get_completion_class(shell)
    assert completer is not None
    show_text(_render_script(completer(root, {}, "weft", VARIABLE)))


def _render_script(complete: click.shell_completion.ShellComplete) -> str:
    """Renders the script without click's check of the bash version, since bash may not be installed."""
    return complete.source_template % complete.source_vars()
