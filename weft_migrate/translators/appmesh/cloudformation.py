"""Evaluates the intrinsic functions of CloudFormation templates."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from weft.kernel.errors import UsageError

from ..budget import DEPTH_MAX, Budget
from ..documents import Document
from ..source import placeholder, placeholders_in

APP_MESH = "AWS::AppMesh::"
TASK = "AWS::ECS::TaskDefinition"
STACK = "AWS::CloudFormation::Stack"
TEXT_CHARS_MAX = 65_536  # the longest computed string; nested substitutions can grow exponentially
_IN_PROGRESS = object()  # marks a value during its evaluation, to detect cycles
_VARIABLE = re.compile(r"\$\{(!?)([^{}]*)\}")


def resources(
    templates: Sequence[Document], parameters: Mapping[str, str], budget: Budget
) -> Iterator[tuple[str, str, str, Any]]:
    """Yields the file, logical id, type and evaluated properties of each mesh resource. Raises UsageError."""
    exports: dict[str, Any] = {}
    for is_last_pass in (False, True):  # the first pass collects all exports, so file order does not matter
        for file, body, _ in templates:
            template = _Template(file, body, parameters, exports, budget)
            try:
                exports.update(template.exports())
                if is_last_pass:
                    yield from ((file, *resource) for resource in template.resources())
            except RecursionError:
                reason: object = f"values or references nest more than {DEPTH_MAX} levels deep"
                raise UsageError(f"{file}: {template.place}: {reason}; flatten them") from None
            except (LookupError, TypeError, ValueError, AttributeError) as error:
                reason = f"{error} is not defined" if isinstance(error, KeyError) else error
                raise UsageError(f"{file}: {template.place}: cannot be evaluated: {reason}") from None


class _Template:
    def __init__(
        self,
        file: str,
        body: dict[str, Any],
        parameters: Mapping[str, str],
        exports: Mapping[str, Any],
        budget: Budget,
    ) -> None:
        self._file = file
        self._budget = budget
        self._body = body
        self._parameters = parameters
        self._exports = exports
        self._evaluated: dict[tuple[str, ...], Any] = {}
        self.place = "Outputs"

    def exports(self) -> dict[str, Any]:
        outputs = (
            output
            for output in self._section("Outputs").values()
            if "Export" in output and self._exists(output) is True
        )
        return {
            self._evaluate(output["Export"]["Name"]): self._evaluate(output["Value"]) for output in outputs
        }

    def resources(self) -> Iterator[tuple[str, str, Any]]:
        for name, resource in self._section("Resources").items():
            self.place = name
            if name.startswith("Fn::"):
                raise ValueError("macros are not supported; pass the processed template")
            kind = resource["Type"]
            if (kind.startswith(APP_MESH) or kind in (TASK, STACK)) and (exists := self._exists(resource)):
                is_open = placeholders_in(exists) and kind.startswith(APP_MESH)
                yield name, kind, exists if is_open else self._evaluate(resource.get("Properties") or {})

    def _section(self, name: str) -> dict[str, Any]:
        return self._body.get(name) or {}

    def _exists(self, resource: dict[str, Any]) -> Any:
        return self._evaluate_path("Conditions", resource["Condition"]) if "Condition" in resource else True

    def _evaluate_path(self, *path: str) -> Any:
        if path not in self._evaluated:
            self._evaluated[path] = _IN_PROGRESS
            raw = self._body
            for step in path:
                raw = raw[step]
            self._evaluated[path] = self._evaluate(raw)
        if self._evaluated[path] is _IN_PROGRESS:
            raise ValueError(f"{'.'.join(path[1:])[:100]} refers to itself")
        return self._charge_budget(self._evaluated[path])

    def _charge_budget(self, value: Any) -> Any:
        """Returns `value`, and charges its size to the work budget. Later code walks every use of a value."""
        self._budget.spend_on(value, 1, self._file, self.place)
        return value

    def _evaluate(self, raw: Any) -> Any:
        if isinstance(raw, list):
            return [value for item in raw if (value := self._evaluate(item)) is not None]
        if not isinstance(raw, dict):
            return raw
        if len(raw) == 1:
            ((name, argument),) = raw.items()
            if name in ("Ref", "Condition") or name.startswith("Fn::"):
                return self._charge_budget(self._call_intrinsic(name.removeprefix("Fn::"), argument))
        return {key: self._evaluate(member) for key, member in raw.items()}

    def _call_intrinsic(self, function: str, raw: Any) -> Any:
        if function == "If":
            holds = self._evaluate_path("Conditions", raw[0])
            return holds if placeholders_in(holds) else self._evaluate(raw[1 if holds else 2])
        argument = self._evaluate(raw)
        match function, argument:
            case "Sub", str(text):
                return self._substitute(text, {})
            case "Sub", [text, variables]:
                return self._substitute(text, variables)
            case "Join", [separator, list(parts)]:
                return _join_bounded(separator, parts)
        arguments = argument if isinstance(argument, list) else [argument]
        if waiting := [operand for operand in arguments if placeholders_in(operand)]:
            return "".join(map(placeholder, dict.fromkeys(placeholders_in("".join(waiting)))))
        match function, argument:
            case "Ref" | "GetAtt", name:
                return self._resolve_reference(name if isinstance(name, str) else ".".join(name))
            case "ImportValue", name:
                return self._parameters.get(name, self._exports.get(name, placeholder(name)))
            case "Condition", name:
                return self._evaluate_path("Conditions", name)
            case "FindInMap", [name, first, second]:
                return self._evaluate_path("Mappings", name, _to_text(first), _to_text(second))
            case "Select", [index, items]:
                return items[int(index)]
            case "Split", [separator, text]:
                return text.split(separator)
            case "Equals", [left, right]:
                return _to_text(left) == _to_text(right)
            case "Not", [holds]:
                return not holds
            case "And" | "Or", conditions:
                return all(conditions) if function == "And" else any(conditions)
        name = f"{self.place}.{function}"
        return self._parameters.get(name, placeholder(name))

    def _substitute(self, text: str, variables: Mapping[str, Any]) -> str:
        first, *rest = _VARIABLE.split(text)
        parts = [first]
        for is_literal, name, after in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
            if is_literal:
                parts += [f"${{{name}}}", after]
            else:
                value = variables[name] if name in variables else self._resolve_reference(name)
                parts += [self._charge_budget(value), after]
        return _join_bounded("", parts)

    def _resolve_reference(self, name: str) -> Any:
        if name == "AWS::NoValue":
            return None
        if parameter := self._section("Parameters").get(name):
            kind = parameter.get("Type", "")
            # The Default of an SSM parameter is a path in the parameter store, not the value.
            default = None if kind.startswith("AWS::SSM::") else parameter.get("Default")
            if (value := self._parameters.get(name, default)) is None:
                return placeholder(name)
            return [part.strip() for part in _to_text(value).split(",")] if "List" in kind else value
        if name in self._parameters:
            return self._parameters[name]
        logical, _, attribute = name.partition(".")
        resource = self._section("Resources").get(logical, {})
        if attribute in (resource.get("Properties") or {}):
            return self._evaluate_path("Resources", logical, "Properties", attribute)
        if resource.get("Type", "").startswith(APP_MESH):
            kind = resource["Type"].removeprefix(APP_MESH)
            if attribute == f"{kind}Name":
                return logical  # CloudFormation generates the name, so any name will do
            if attribute in ("", "Arn"):
                return f"{kind[:1].lower()}{kind[1:]}/{self._resolve_reference(f'{logical}.{kind}Name')}"
        return placeholder(name)


def _to_text(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _join_bounded(separator: str, parts: list[Any]) -> str:
    texts = []
    chars = 0
    for text in map(_to_text, parts):
        texts.append(text)
        if (chars := chars + len(text) + len(separator)) > TEXT_CHARS_MAX:
            raise ValueError(f"a value has more than {TEXT_CHARS_MAX} characters")
    return separator.join(texts)
