"""The parameters and rights that several routes of `/v1/mesh/*` share."""

from weft.answers import Duration

from ..http import parameters
from ..http.operation import Rights, Sees
from ..http.parameters import Parameter
from ..http.query import Query

SERVICE = parameters.text("service", "The service's name.")
ONLY = parameters.text("service", "Only this service.")
WINDOW = Parameter("window", "From 1s to 1h. The default is 30s, or 10s with `at`.", Duration, Query.text)
AT = parameters.text("at", "The window's end, in RFC 3339 or Unix seconds.")
MAY_READ_SOME = Rights("`service:read` on some service")
SEES_EDGES = Sees(
    "an edge with `service:read` on either service. The others are summed as `(hidden callers)` or "
    "`(hidden upstreams)`. An instance also needs `node:read`"
)
