"""The name of a single instance, such as `etcd/etcd-1`. No service in the mesh has a slash. Sans-IO."""

import re

ONE_INSTANCE = "_"  # with an id behind it, the subset of that instance; no resolver's subset begins so
ID_HINT = "an id in a name has up to 63 letters, digits, - and _"
is_nameable = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}").fullmatch  # it must be one label in DNS


def with_instance(service: str, instance_id: str) -> str:
    return f"{service}/{instance_id}" if instance_id else service


def split_instance(name: str) -> tuple[str, str]:
    service, _, instance_id = name.partition("/")
    return service, instance_id


def service_of(upstream: str) -> str:
    """An upstream's name without its instance and its port."""
    return split_instance(upstream.partition(":")[0])[0]
