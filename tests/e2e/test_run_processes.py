"""`weft run` as a supervisor: signals, process trees, standard input and the terminal."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import termios
from pathlib import Path

import pytest

from tests.e2e.supervised import behind, server, shell_in_terminal, started
from tests.support.processes import free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually

NO_EXEC = '"$@"; echo done'


@pytest.fixture(scope="module")
def dev():
    with running_dev() as dev:
        yield dev


@pytest.fixture
def run(dev):
    def command(program, *flags):
        ours = ("--http-addr", dev.http, "--service", f"app{free_port()}", "--drain-timeout=0")
        return [sys.executable, "-m", "weft", "run", *ours, sidecar_port_flag(), *flags, "--", *program]

    return command


@pytest.mark.parametrize(
    ("shell", "script"),
    [
        ("sh", 'exec "$@"'),
        ("sh", NO_EXEC),
        ("bash", f"trap 'echo end' EXIT; {NO_EXEC}"),
        ("sh", f"setsid {NO_EXEC}"),
    ],
)
def test_signals_reach_application_started_by_wrapper_script(run, shell, script):
    with started(run(behind(script, server(), shell))) as (process, output):
        output.expect("begun")
        for name in ("SIGHUP", "SIGUSR1", "SIGUSR2", "SIGQUIT", "SIGWINCH", "SIGTTIN"):
            process.signal(signal.Signals[name])
            output.expect(name)
        process.terminate()
        output.expect("stopped by SIGTERM")
        assert process.wait(60) == (0 if script.startswith("exec") else -signal.SIGTERM)


def test_sighup_is_not_forwarded_to_children_of_application(run):
    script = "sleep 600 & trap 'echo reloaded' HUP; trap 'kill $!; wait $!; echo worker $?' USR1; echo begun"
    with started(run(["sh", "-c", f"{script}; while :; do sleep 0.1; done"])) as (process, output):
        output.expect("begun")
        process.signal(signal.SIGHUP)
        output.expect("reloaded")
        process.signal(signal.SIGUSR1)
        output.expect(f"worker {128 + signal.SIGTERM}")


def test_application_under_nohup_ignores_sighup(run):
    program = ["sh", "-c", "trap 'echo alive' USR1; kill -HUP $$; echo begun; while :; do sleep 0.1; done"]
    with started(["nohup", *run(program)]) as (process, output):
        output.expect("begun")
        process.signal(signal.SIGHUP)
        process.signal(signal.SIGUSR1)
        output.expect("alive")


def test_the_stop_signal_can_be_chosen(run):
    with started(run(behind(NO_EXEC, server()), "--stop-signal=int", f"--port={free_port()}")) as (
        process,
        output,
    ):
        output.expect("begun")
        process.terminate()
        output.expect("stopped by SIGINT")
        assert process.wait(60) == 0


def test_exit_code_on_shutdown_propagates_through_wrapper_script(run):
    with started(run(behind(NO_EXEC, server())), env=os.environ | {"CODE": "3"}) as (process, output):
        output.expect("begun")
        process.terminate()
        assert process.wait(60) == 3


def test_server_is_signalled_only_after_its_wrapper_scripts_have_died(run):
    code = """
import os, signal
parent = os.getppid()
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("begun", flush=True)
signal.sigwait([signal.SIGTERM])
os._exit(3 if os.getppid() != parent else 4)
"""
    with started(run(behind(NO_EXEC, behind(NO_EXEC, [sys.executable, "-ISc", code])))) as (process, output):
        output.expect("begun")
        process.terminate()
        assert process.wait(60) == 3


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_weft_run_exits_with_same_signal_as_child_process(run, number):
    script = "sh -c 'echo begun; exec sleep 600' & wait"  # the background command ignores SIGINT
    with started(run(["sh", "-c", script], "--stop-timeout=1h")) as (process, output):
        output.expect("begun")
        process.signal(number)
        assert process.wait(60) == -number


def test_weft_run_forwards_sigint_to_job_and_returns_its_exit_code(run):
    with started(run(server()), env=os.environ | {"CODE": "3"}) as (process, output):
        output.expect("begun")
        process.signal(signal.SIGINT)
        output.expect("stopped by SIGINT")
        assert process.wait(60) == 3


def test_weft_run_waiting_for_registry_logs_once_and_exits_on_sigterm(run):
    with started(run(["true"], f"--http-addr=127.0.0.1:{free_port()}")) as (process, output):
        output.expect("instance registration failed; retrying")
        process.terminate()
        assert process.wait(60) == -signal.SIGTERM
        (line,) = output.whole().splitlines()
        assert "no registry answers at" in line


def test_weft_run_waits_for_bash_process_substitution_to_finish(run, tmp_path):
    program = ["bash", "-c", f"echo data > >(sleep 1; cat >{tmp_path}/out)"]
    assert subprocess.run(run(program, "--stop-timeout=60"), timeout=60).returncode == 0
    assert (tmp_path / "out").read_text() == "data\n"


def test_weft_run_fails_if_terminated_while_awaiting_process_substitution(run):
    with started(run(["bash", "-c", "echo > >(sleep 600)"], "--stop-timeout=1h", "--log-level=info")) as (
        process,
        output,
    ):
        output.expect("application exited")
        process.terminate()
        assert process.wait(60) == -signal.SIGTERM


def test_application_is_not_signalled_when_wrapper_script_handles_signal(run):
    script = "trap 'sleep 0.2; kill -INT $!; wait; exit' TERM; \"$@\" & wait"
    with started(run(behind(script, server(), "bash"))) as (process, output):
        output.expect("begun")
        process.terminate()
        output.expect("stopped by SIGINT")
        assert process.wait(60) == 0


def test_application_is_signalled_when_wrapper_script_swallows_signal(run):
    with started(run(behind(f"trap : TERM; {NO_EXEC}", server()), "--stop-timeout=4")) as (process, output):
        output.expect("begun")
        process.terminate()
        output.expect("stopped by SIGTERM")


@pytest.mark.parametrize(
    ("text", "mode", "code", "said"),
    [
        (None, 0, 1, "No such file"),
        ("exit 9\n", 0o644, 1, "Permission denied"),
        ("echo plain $1; exit 9\n", 0o755, 9, "plain word"),
        ("#!/bin/sh\r\n", 0o755, 1, "its interpreter is missing"),
    ],
)
def test_command_execution_follows_shell_conventions(run, tmp_path, text, mode, code, said):
    if text is not None:
        (tmp_path / "job").write_text(text)
        (tmp_path / "job").chmod(mode)
    with started(run([str(tmp_path / "job"), "word"])) as (process, output):
        output.expect(said)
        assert process.wait(60) == code


def test_children_of_crashed_application_are_not_mistaken_for_daemon(run):
    with started(run(["sh", "-c", "sleep 600 & kill -9 $$"], f"--port={free_port()}")) as (process, output):
        assert "stopping leftover processes" in output.whole()
        assert "foreground" not in output.text
        assert process.wait(60) == 128 + signal.SIGKILL


DEAF = behind(NO_EXEC, ["sh", "-c", "trap 'echo asked' TERM; echo begun; while :; do sleep 0.1; done"])


def test_application_is_killed_after_stop_timeout(run):
    with started(run(DEAF, "--stop-timeout", "0.2")) as (process, output):
        output.expect("begun")
        process.terminate()
        assert "--stop-timeout" in output.whole()
        assert process.wait(60) == 128 + signal.SIGKILL


def test_second_sigterm_skips_drain_and_third_kills_application(run):
    with started(run(DEAF, "--stop-timeout=1h", "--drain-timeout=3600", f"--port={free_port()}")) as (
        process,
        output,
    ):
        output.expect("begun")
        process.terminate()
        output.expect('takes no new requests"')  # a value in the JSON log
        process.terminate()
        output.expect("asked")
        process.terminate()
        assert process.wait(60) == 128 + signal.SIGKILL


def test_standard_input_and_other_descriptors_are_passed_on(run):
    command = behind('echo piped | "$@" 3<<END\nthird\nEND', run(["sh", "-c", "cat; cat <&3; exit 4"]))
    done = subprocess.run(command, stdout=subprocess.PIPE, timeout=60)
    assert (done.stdout, done.returncode) == (b"piped\nthird\n", 4)


@pytest.mark.parametrize("user", ["", "nobody"])
def test_socket_activation_names_the_application(run, user):
    if user and os.geteuid():
        pytest.skip("another user needs root")
    program = ["sh", "-c", 'test "$LISTEN_PID" = $$ && cat <&3']
    script = 'LISTEN_FDS=1 LISTEN_PID=$$ exec "$@" 3<<END\npassed\nEND'
    command = behind(script, run(program, *([f"--user={user}"] if user else [])))
    done = subprocess.run(command, stdout=subprocess.PIPE, timeout=60)
    assert (done.stdout, done.returncode) == (b"passed\n", 0)


@pytest.mark.skipif(os.geteuid() != 0, reason="another user needs root")
def test_unix_upstream_belongs_to_the_applications_user(run, tmp_path):
    path = tmp_path / "db.sock"
    with started(run(["sleep", "600"], "--user=nobody", f"--upstream=db={path}")):
        eventually(lambda: path.exists() and path.owner() == "nobody", "the socket is the application's")
    assert not path.exists()


@pytest.mark.parametrize(("has_port", "code"), [(True, 1), (False, 0)])
def test_forking_daemon_is_reported_and_stopped(run, tmp_path, has_port, code):
    port = free_port()
    script = f'setsid "$@" >{tmp_path}/log & until grep -qs begun {tmp_path}/log; do sleep 0.1; done'
    flags = [f"--port={port}"] if has_port else []
    with started(run(behind(script, server("127.0.0.1", port)), *flags)) as (process, output):
        assert output.whole().count("in the background") == 1
        assert ("keeps it in the foreground" in output.text) == has_port
        assert process.wait(60) == code
    assert "stopped by SIGTERM" in (tmp_path / "log").read_text()


def test_weft_run_does_not_kill_child_process_inherited_through_exec(run):
    command = behind('setsid sleep 600 >/dev/null 2>&1 & echo $!; exec "$@"', run(["true"]))
    pid = int(subprocess.check_output(command, timeout=60))
    try:
        assert Path(f"/proc/{pid}/stat").read_text().split()[2] == "S"
    finally:
        os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("is_first", [False, True])
def test_weft_run_reaps_orphaned_processes(run, is_first):
    namespace = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"] if is_first else []
    if is_first and (not shutil.which("unshare") or subprocess.run([*namespace, "true"]).returncode):
        pytest.skip("a PID namespace needs root")
    script = "pid=$(sleep 0.1 >/dev/null & echo $!); while [ -e /proc/$pid ]; do sleep 0.1; done; exit 5"
    assert subprocess.run([*namespace, *run(["sh", "-c", script])], timeout=60).returncode == 5


# --- in a terminal ---

PROMPT = """
import os, signal, sys
def say(text): os.write(1, f"{text}\\n".encode())
signal.signal(signal.SIGINT, lambda *_: say("cancelled"))
signal.signal(signal.SIGWINCH, lambda *_: say(f"columns {os.get_terminal_size(1).columns}"))
signal.signal(signal.SIGCONT, lambda *_: say("continued"))
say("begun")
for line in open("/dev/tty"):
    say(f"got {line.strip()}")
sys.exit(6)
"""


@pytest.fixture
def prompt(tmp_path):
    (tmp_path / "prompt.py").write_text(PROMPT)
    return [sys.executable, "-IS", str(tmp_path / "prompt.py")]


def answers(terminal, word):
    terminal.type(f"{word}\n")
    terminal.expect(f"got {word}")


@pytest.mark.parametrize("before", ["", "true | "])
def test_interactive_program_gets_terminal_and_job_control(run, prompt, before):
    with shell_in_terminal() as terminal:
        terminal.type(f"{before}{shlex.join(run(prompt))}\n")
        terminal.expect("begun")
        answers(terminal, "one")
        terminal.type("\x03")
        terminal.expect("cancelled")
        termios.tcsetwinsize(terminal.descriptor, (30, 99))
        terminal.expect("columns 99")
        terminal.type("\x1a")
        terminal.expect("Stopped")
        terminal.type("bg\n")
        terminal.expect("Stopped")  # as it reads the terminal
        terminal.type("fg\n")
        answers(terminal, "two")
        terminal.type("\x04")
        terminal.expect("ready>")
        terminal.type("echo code $?\n")
        terminal.expect("code 6")


@pytest.mark.parametrize("is_script", [False, True])
def test_ctrl_c_on_weft_run_also_stops_enclosing_shell_loop(run, tmp_path, is_script):
    job = shlex.join(run(["sh", "-c", "echo be''gun; exec sleep 600"]))
    loop = f"for i in 1 2; do {job}; touch {tmp_path}/next; done"
    (tmp_path / "loop").write_text(loop)
    with shell_in_terminal() as terminal:
        terminal.type(f"bash {tmp_path}/loop\n" if is_script else f"{loop}\n")
        terminal.expect("begun")
        terminal.type("\x03")
        terminal.expect("ready>")
    assert not (tmp_path / "next").exists()


def test_ctrl_z_suspends_service_and_ctrl_c_stops_it_gracefully(run, tmp_path):
    (tmp_path / "start").write_text(f"echo $$ >{tmp_path}/pid; exec {shlex.join(server())}")

    def state():
        return Path(f"/proc/{int((tmp_path / 'pid').read_text())}/stat").read_text().split()[2]

    with shell_in_terminal() as terminal:
        terminal.type(shlex.join(run(["sh", f"{tmp_path}/start"], f"--port={free_port()}")) + "\n")
        terminal.expect("begun")
        terminal.type("\x1a")
        terminal.expect("Stopped")
        eventually(lambda: state() == "T", "the application is suspended")
        terminal.type("fg\n")
        eventually(lambda: state() != "T", "the application runs again")
        terminal.type("\x03")
        terminal.expect("stopped by SIGTERM")
        terminal.expect("ready>")
