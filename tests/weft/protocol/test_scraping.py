"""Which parts of Accept and Content-Type pass the relay of metrics."""

import pytest

from weft.protocol.scraping import OFFERS_MAX, relayed_accept, relayed_content_type
from weft.telemetry.exposition import Format

PROTOBUF = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited"
OFFERS = "application/openmetrics-text;version=2.0.0-rc;escaping=values;q=0.5,text/plain;version=0.0.4;q=0"


@pytest.mark.parametrize(
    ("accept", "relayed"),
    [
        (f"{PROTOBUF};q=0.6,{OFFERS},*/*;q=0.1", OFFERS),
        ('Text/Plain ; Version="1.0.0"; escaping=DOTS', "text/plain;version=1.0.0;escaping=dots"),
        ("text/plain;version=secret;escaping=dots\r\nX: 1;key=secret", "text/plain"),
        ("text/plain," * 999, ",".join(["text/plain"] * OFFERS_MAX)),
        ("", "text/plain;version=0.0.4"),
    ],
    ids=["prometheus", "spelling", "other-text", "long", "empty"],
)
def test_accept_keeps_the_text_formats_and_their_parameters(accept, relayed):
    assert relayed_accept(accept) == relayed_accept(relayed) == relayed


@pytest.mark.parametrize(
    ("content_type", "relayed"),
    [
        ("text/plain;escaping=dots;version=1.0.0", "text/plain; version=1.0.0; charset=utf-8; escaping=dots"),
        ("application/openmetrics-text", Format.OPENMETRICS.value),
        ("text/plain; charset=utf-7; version=<b>", Format.TEXT.value),
        ("text/html; version=1.0.0", Format.TEXT.value),
    ],
)
def test_content_type_keeps_version_and_escaping(content_type, relayed):
    assert relayed_content_type(content_type) == relayed_content_type(relayed) == relayed
