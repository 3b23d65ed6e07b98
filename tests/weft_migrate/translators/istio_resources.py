"""Builders of Istio's resources."""

TO_API = [{"destination": {"host": "api"}}]


def resource(kind, name, namespace="default", **spec):
    return {
        "apiVersion": "networking.istio.io/v1",
        "kind": kind,
        "metadata": {"name": name, "namespace": namespace},
        "spec": spec,
    }


def workload(app, namespace="default", **labels):
    name = "-".join((app, *labels.values()))
    return resource("WorkloadEntry", name, namespace, labels={"app": app, **labels}, serviceAccount=app)
