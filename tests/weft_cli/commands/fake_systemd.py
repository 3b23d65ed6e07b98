"""A service manager that only keeps notes."""

from weft_cli.commands import enable, enable_ports, enable_proxy, join, join_server
from weft_cli.units import ports, systemd
from weft_cli.units.state import UnitState
from weft_doctor import ports as doctor_ports
from weft_instance.ports import holder
from weft_instance.ports.firewall import Closure


class FakeSystemd:
    def __init__(self, monkeypatch):
        self.jobs, self.running, self.enabled = [], set(), set()
        self.properties = {}  # by unit and name
        self.on_start = lambda: None  # may raise, as a unit that does not start
        for module in (systemd, enable, enable_proxy, join, join_server, doctor_ports):
            monkeypatch.setattr(module, "state_of", self._state_of)
        monkeypatch.setattr(systemd, "require", lambda: None)
        monkeypatch.setattr(systemd, "show", self._show)
        monkeypatch.setattr(systemd, "stop", lambda *units: self.running.difference_update(units))
        monkeypatch.setattr(systemd, "_systemctl", lambda *words: self.enabled.update(words[2:]))
        monkeypatch.setattr(systemd, "_run_job", self._run_job)
        self.holder_requests, self.holder_problem = [], ""
        monkeypatch.setattr(holder, "ask", self._ask_holder)
        monkeypatch.setattr(ports, "_open_all_but", lambda _: None)
        monkeypatch.setattr(enable_ports, "ports_in_use", lambda _: ())

    def _ask_holder(self, key, open_ports=None):
        self.holder_requests.append((key, open_ports))
        return Closure(ports.closed(key), self.holder_problem)

    def _show(self, unit, name):
        usual = {"Id": unit, "ConsistsOf": "", "Job": ""}.get(name, self._state_of(unit).active)
        return self.properties.get((unit, name), usual)

    def _state_of(self, unit):
        return UnitState(unit, True, unit in self.enabled, "active" if unit in self.running else "inactive")

    def _run_job(self, verb, unit):
        if unit != holder.UNIT:
            self.jobs.append(verb)
            self.on_start()
        self.running.add(unit)
