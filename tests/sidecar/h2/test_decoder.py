"""The memoising decoder: what it says, what it refuses, and what it may remember."""

import pytest

from sidecar.h2.block import Block, Kind, NeverIndexed
from sidecar.h2.decoder import BLOCK_PER_LIST_MAX, BLOCKS_MAX, HEADS_MAX, Decoder
from sidecar.h2.errors import ConnectionFault, ErrorCode, HeaderListTooLarge, StreamFault
from sidecar.h2.placement import NAMES_MAX, WHOLE_PATH
from sidecar.h2.settings import HEADER_LIST_BYTES_MAX
from tests.support.protocols.hpack_peer import Field, How, Peer, Saying, integer, literal, string

POST = b"\x83\x86\x44\x02/a\x41\x06orders"  # the second half inserts
POST_FIELDS = ((b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a"), (b":authority", b"orders"))
STABLE = b"\x83\x86\xbf\xbe"  # the same after POST
PATHS = frozenset({WHOLE_PATH})


@pytest.fixture
def decoder() -> Decoder:
    decoder = Decoder(requests=True, promoted=PATHS)
    assert decoder.decode(POST).head.fields == POST_FIELDS
    return decoder


def extras(block: Block) -> list[Field]:
    return [(literal.name, literal.value()) for literal in block.extra]


class TestMeaning:
    def test_ordinary_literal_fields_are_excluded_from_cached_headers(self, decoder: Decoder) -> None:
        block = decoder.decode(
            STABLE + literal(b"x-a", b"1") + literal(b"x-b", b"2", huffman=True, never=True)
        )
        assert block.head.fields == POST_FIELDS
        assert extras(block) == [(b"x-a", b"1"), (b"x-b", b"2")]
        assert [field.never_indexed for field in block.extra] == [False, True]
        assert block.extra.value(b"x-b") == b"2"
        assert block.extra.value(b"x-c") is None

    def test_equal_header_lists_decode_to_same_cached_object(self, decoder: Decoder) -> None:
        first = decoder.decode(STABLE + literal(b"x-a", b"1"))
        second = decoder.decode(STABLE + literal(b"x-a", b"2"))
        respelt = decoder.decode(b"\x83\x86\x04\x02/a\x01\x06orders")
        assert first.head is second.head is respelt.head

    def test_cached_headers_survive_dynamic_table_change(self, decoder: Decoder) -> None:
        before = decoder.decode(STABLE).head
        after = decoder.decode(STABLE + b"\x40" + string(b"traceparent") + string(b"00-1")).head
        assert after is before
        assert decoder.decode(b"\x83\x86\xc0\xbf").head is before

    def test_traceparent_is_excluded_from_cached_headers_even_when_indexed(self, decoder: Decoder) -> None:
        block = decoder.decode(STABLE + b"\x40" + string(b"traceparent") + string(b"00-1"))
        assert extras(block) == [(b"traceparent", b"00-1")]

    def test_grpc_status_and_content_length_are_read(self) -> None:
        decoder = Decoder(requests=False)
        opening = decoder.decode(b"\x88" + literal(b"content-length", b"5") + literal(b"grpc-status", b"7"))
        assert (opening.head.status, opening.content_length(), opening.head.grpc_status) == (200, 5, 7)
        trailers = decoder.decode(literal(b"grpc-status", b"14") + literal(b"grpc-message", b"gone"), True)
        assert (trailers.head.kind, trailers.head.grpc_status) == (Kind.TRAILERS, 14)
        assert trailers.extra.value(b"grpc-message") == b"gone"

    def test_block_cached_as_headers_is_revalidated_as_trailers(self) -> None:
        decoder = Decoder(requests=False)
        decoder.decode(b"\x88")
        with pytest.raises(StreamFault, match="not allowed"):
            decoder.decode(b"\x88", trailers=True)
        assert decoder._trailers.blocks == {}

    def test_dynamically_indexed_names_are_forwarded_as_literals(self, decoder: Decoder) -> None:
        """The next hop has another table."""
        decoder.decode(STABLE + b"\x40" + string(b"x-a") + string(b"1"))
        block = decoder.decode(b"\x83\x86\xc0\xbf" + integer(62, 4, 0x10) + string(b"2", huffman=True))
        assert block.extra.wire == b"\x10" + string(b"x-a") + string(b"2")

    def test_fields_of_one_name_keep_their_order(self, decoder: Decoder) -> None:
        inserted = b"\x40" + string(b"x-a") + string(b"2")
        block = decoder.decode(STABLE + literal(b"x-b", b"0") + literal(b"x-a", b"1") + inserted)
        assert extras(block) == [(b"x-b", b"0"), (b"x-a", b"1"), (b"x-a", b"2")]

    @pytest.mark.parametrize(
        "lengths", [(b"5", b"5"), (b"0", b"5"), (b"5", b"05"), (b"5", b"x"), (b"1" * 19,)]
    )
    def test_content_length_must_be_single_number(self, decoder: Decoder, lengths) -> None:
        with pytest.raises(StreamFault, match="must be a single number"):
            decoder.decode(STABLE + b"".join(literal(b"content-length", it) for it in lengths))

    def test_duplicate_traceparent_is_discarded(self, decoder: Decoder) -> None:
        field = literal(b"traceparent", b"00-1", huffman=True)
        said = [decoder.decode(STABLE + field * times).extra.traceparent for times in range(4)]
        assert said == [None, b"00-1", b"", b""]

    def test_set_head_fields_moves_named_fields_into_cached_headers(self, decoder: Decoder) -> None:
        octets = STABLE + literal(b"x-user", b"ann")
        assert extras(decoder.decode(octets)) == [(b"x-user", b"ann")]
        decoder.set_head_fields(PATHS | frozenset({b"x-user"}))
        assert octets not in decoder._headers.blocks
        assert decoder.decode(octets).head.fields == (*POST_FIELDS, (b"x-user", b"ann"))
        assert decoder.decode(STABLE + literal(b"x-user", b"bob")).head.value(b"x-user") == b"bob"
        decoder.set_head_fields(frozenset())
        assert extras(decoder.decode(octets)) == [(b"x-user", b"ann")]

    def test_set_head_fields_applies_to_names_already_in_dynamic_table(self, decoder: Decoder) -> None:
        decoder.decode(STABLE + b"\x40" + string(b"x-user") + string(b"ann"))
        decoder.set_head_fields(PATHS | frozenset({b"x-user"}))
        block = decoder.decode(b"\x83\x86\xc0\xbf" + integer(62, 4, 0) + string(b"bob"))
        assert block.head.value(b"x-user") == b"bob"
        assert not block.extra.wire

    def test_empty_block_is_invalid_as_request_but_valid_as_trailers(self) -> None:
        with pytest.raises(StreamFault, match=":method"):
            Decoder(requests=True).decode(b"")
        assert Decoder(requests=True).decode(b"", trailers=True).head.fields == ()


class TestCachesAndValidation:
    """What a memo may hold, and what is looked at before it is copied."""

    @pytest.mark.invariant("caches")
    def test_block_cache_is_per_decoder(self, decoder: Decoder) -> None:
        decoder.decode(STABLE)
        other = Decoder(requests=True)
        other.decode(POST.replace(b"orders", b"secret"))
        assert STABLE not in other._headers.blocks
        assert other.decode(STABLE).head.authority == b"secret"

    @pytest.mark.invariant("hpack")
    @pytest.mark.parametrize(
        "block",
        [
            STABLE + b"\x40" + string(b"x-a") + string(b"1"),
            STABLE + b"\x7a" + string(b"a"),  # name by index
            b"\x20" + b"\x83\x86\x04\x02/a",
            b"\x3f\xe1\x1f" + STABLE,  # an update that changes nothing
        ],
        ids=["insert", "insert by name index", "resize to 0", "resize to the same"],
    )
    def test_block_that_modifies_dynamic_table_is_never_cached(self, decoder: Decoder, block: bytes) -> None:
        decoder.decode(STABLE)
        decoder.decode(block)
        assert decoder._headers.blocks == {}
        assert block not in decoder._headers.blocks

    @pytest.mark.invariant("hpack")
    def test_dynamic_table_change_clears_block_caches(self, decoder: Decoder) -> None:
        memo, trailer_memo = decoder._headers.blocks, decoder._trailers.blocks
        decoder.decode(STABLE)
        decoder.decode(literal(b"grpc-status", b"0"), trailers=True)
        assert memo
        assert trailer_memo
        decoder.decode(b"\x83\x86\x44\x02/b\x41\x06orders")
        assert decoder._headers.blocks is memo
        assert decoder._trailers.blocks is trailer_memo
        assert memo == trailer_memo == {}
        assert decoder.decode(STABLE).head.path == b"/b"

    @pytest.mark.invariant("hpack")
    def test_a_malformed_block_still_updates_the_table(self, decoder: Decoder) -> None:
        bad = b"\x40" + string(b"Bad Name") + string(b"1") + b"\x40" + string(b"x-a") + string(b"2")
        with pytest.raises(StreamFault, match="Bad Name"):
            decoder.decode(STABLE + bad)
        assert decoder.decode(b"\x83\x86\xc1\xc0\xbe").extra.value(b"x-a") == b"2"

    @pytest.mark.invariant("hpack")
    def test_malformed_block_is_never_cached(self, decoder: Decoder) -> None:
        for _ in range(3):
            with pytest.raises(StreamFault):
                decoder.decode(STABLE + literal(b"x-a", b"1\r\n"))
        assert decoder._headers.blocks == {}

    @pytest.mark.invariant("parsing")
    @pytest.mark.parametrize("warm", [False, True], ids=["first", "after a good one"])
    @pytest.mark.parametrize(
        "bad",
        [
            literal(b"x-a", b"1\r\nx-admin: 1"),
            literal(b"x-a", b"1\r\nx-admin: 1", huffman=True),
            literal(b"x-a", b"\0"),
            literal(b"x-a", b" 1"),
            literal(b"x-a", b"1 "),
            literal(b"X-A", b"1"),
            literal(b"x a", b"1"),
            literal(b"", b"1"),
            literal(b":path", b"/admin"),
            literal(b":method", b"GET", huffman=True),
            literal(b"host", b"admin"),
            literal(b"connection", b"close"),
            literal(b"transfer-encoding", b"chunked"),
            literal(b"te", b"gzip"),
            literal(b"content-length", b"x"),
            literal(b"x-b", b"2") + literal(b":path", b"/admin"),
            literal(b"x-b", b"2") + b"\x84",
        ],
    )
    def test_invalid_field_is_rejected_with_cold_or_warm_cache(
        self, decoder: Decoder, bad: bytes, warm: bool
    ) -> None:
        if warm:
            decoder.decode(STABLE + literal(b"x-a", b"1"))
            decoder.decode(STABLE + literal(b"x-a", b"2"))
        with pytest.raises(StreamFault) as fault:
            decoder.decode(STABLE + bad)
        assert fault.value.code is ErrorCode.PROTOCOL_ERROR
        with pytest.raises(StreamFault):
            decoder.decode(STABLE + literal(b"x-a", b"1") + bad)

    @pytest.mark.invariant("parsing")
    def test_pseudo_header_after_regular_header_is_rejected(self, decoder: Decoder) -> None:
        """Although the head, which is kept apart, would be in order."""
        for _ in range(2):
            with pytest.raises(StreamFault, match="follows a regular field"):
                decoder.decode(b"\x83\x86\xbe" + literal(b"x-a", b"1") + b"\xbf")

    @pytest.mark.invariant("hpack")
    def test_cached_name_can_still_enter_dynamic_table(self, decoder: Decoder) -> None:
        for number in range(3):
            decoder.decode(STABLE + literal(b"x-a", b"%d" % number))
        inserted = b"\x40" + string(b"x-a") + string(b"3")
        assert decoder.decode(STABLE + inserted).extra.value(b"x-a") == b"3"
        assert decoder.decode(b"\x83\x86\xc0\xbf\xbe").extra.value(b"x-a") == b"3"

    @pytest.mark.invariant("hpack")
    def test_cached_block_prefix_excludes_later_fields(self, decoder: Decoder) -> None:
        te = literal(b"te", b"trailers")
        assert decoder.decode(STABLE + literal(b"x-a", b"1") + te).head.value(b"te") == b"trailers"
        assert decoder.decode(STABLE + literal(b"x-a", b"2")).head.value(b"te") is None

    @pytest.mark.invariant("hpack")
    def test_broken_huffman_padding_ends_the_connection(self, decoder: Decoder) -> None:
        decoder.decode(STABLE + literal(b"x-a", b"1"))
        with pytest.raises(ConnectionFault, match="padding") as fault:
            decoder.decode(STABLE + b"\0" + string(b"x-a") + b"\x81\x18")
        assert fault.value.code is ErrorCode.COMPRESSION_ERROR

    @pytest.mark.invariant("hpack")
    def test_decoder_preserves_never_indexed_flag(self, decoder: Decoder) -> None:
        decoder.set_head_fields(PATHS | frozenset({b"x-key"}))
        for _ in range(2):
            plain = decoder.decode(STABLE + literal(b"x-key", b"1"))
            never = decoder.decode(STABLE + literal(b"x-key", b"1", never=True))
            assert type(never.head.fields[-1]) is NeverIndexed
            assert type(plain.head.fields[-1]) is tuple
            assert plain.head is not never.head

    @pytest.mark.invariant("hpack")
    def test_indexed_authorization_is_forwarded_never_indexed(self, decoder: Decoder) -> None:
        block = decoder.decode(STABLE + b"\x40" + string(b"authorization") + string(b"Bearer x"))
        assert block.extra.wire == literal(b"authorization", b"Bearer x", never=True)

    def test_spaces_inside_a_value_are_fine(self, decoder: Decoder) -> None:
        for value in (b"identity, deflate", b"a\tb"):
            assert extras(decoder.decode(STABLE + literal(b"x-a", value))) == [(b"x-a", value)]


class TestCompressionErrors:
    @pytest.mark.parametrize(
        "octets",
        [
            b"\x80",
            b"\xff\x00\x00"[:1],
            b"\xc0",  # beyond the table
            b"\xff\xff\xff\xff\xff\xff\xff\x01",
            b"\x7f\xff\xff\xff\x01\x01a",
            b"\x00",
            b"\x00\x03ab",
            b"\x00\x01a",
            b"\x00\x01a\x05bc",
            b"\x00\x7f",
            b"\x0f",
            b"\x0f\xf0\x01\x00",
            b"\x3f\xe2\x1f",  # 4097
            STABLE + b"\x20",
            literal(b"x-a", b"1") + b"\x20",
            STABLE + literal(b"x-a", b"1")[:-1],
            STABLE + literal(b"x-a", b"1") + b"\x00",
            STABLE + literal(b"x-a", b"1") + b"\x00\x03x-a",
            STABLE + literal(b"x-a", b"1") + b"\x00\x03x-a\x7f",
        ],
    )
    def test_undecodable_blocks_raise_compression_error(self, decoder: Decoder, octets: bytes) -> None:
        decoder.decode(STABLE + literal(b"x-a", b"1"))
        with pytest.raises(ConnectionFault) as fault:
            decoder.decode(octets)
        assert fault.value.code is ErrorCode.COMPRESSION_ERROR

    def test_table_size_update_above_our_setting_is_rejected(self) -> None:
        decoder = Decoder(requests=True, table_size_max=8192)
        peer = Peer()
        assert decoder.decode(peer.resize(8192) + b"\x83\x86\x84").head.path == b"/"
        with pytest.raises(ConnectionFault, match="SETTINGS_HEADER_TABLE_SIZE"):
            decoder.decode(peer.resize(8193) + b"\x83\x86\x84")


class TestLimits:
    def test_oversized_header_list_is_rejected_but_updates_table(self) -> None:
        decoder = Decoder(requests=True, header_list_max=300)
        decoder.decode(POST)  # 170 octets by RFC 9113 section 6.5.2
        inserted = b"\x40" + string(b"x-a") + string(b"1")  # 36
        for octets in (literal(b"x-b", b"2" * 60), literal(b"grpc-status", b"1" * 60)):
            with pytest.raises(HeaderListTooLarge):
                decoder.decode(b"\x83\x86\xbf\xbe" + literal(b"x-b", b"2" * 60) + octets)
        with pytest.raises(HeaderListTooLarge):
            decoder.decode(STABLE + inserted + literal(b"x-b", b"2" * 60))
        assert decoder.decode(b"\x83\x86\xc0\xbf\xbe").extra.value(b"x-a") == b"1"

    def test_header_list_limit_is_exact(self) -> None:
        decoder = Decoder(requests=True, promoted=PATHS)
        size = decoder.decode(POST).head.size
        for limit, warm in ((size + 36, False), (size + 36, True)):
            decoder = Decoder(requests=True, header_list_max=limit)
            decoder.decode(POST)
            if warm:
                decoder.decode(STABLE + literal(b"x-a", b"0"))
            assert extras(decoder.decode(STABLE + literal(b"x-a", b"1"))) == [(b"x-a", b"1")]
            for huffman in (False, True):
                with pytest.raises(HeaderListTooLarge):
                    decoder.decode(STABLE + literal(b"x-a", b"12", huffman=huffman))

    def test_hpack_bomb_exceeds_header_list_limit(self, decoder: Decoder) -> None:
        with pytest.raises(HeaderListTooLarge):
            decoder.decode(b"\x90" * 8000)
        assert decoder.decode(STABLE).head.authority == b"orders"

    def test_huge_hpack_bomb_is_connection_error(self, decoder: Decoder) -> None:
        with pytest.raises(ConnectionFault) as fault:
            decoder.decode(b"\x90" * 16_000)
        assert fault.value.code is ErrorCode.ENHANCE_YOUR_CALM

    def test_repeated_table_entry_counts_against_header_list_limit(self) -> None:
        decoder = Decoder(requests=True)
        decoder.decode(POST)
        decoder.decode(STABLE + b"\x40" + string(b"x-a") + string(b"v" * 3000))
        with pytest.raises(HeaderListTooLarge):
            decoder.decode(b"\x83\x86\xc0\xbf" + b"\xbe" * 30)

    def test_huge_block_is_rejected_before_decoding(self) -> None:
        decoder = Decoder(requests=True, header_list_max=100)
        with pytest.raises(ConnectionFault) as fault:
            decoder.decode(b"\x82" * (HEADER_LIST_BYTES_MAX * BLOCK_PER_LIST_MAX + 1))
        assert fault.value.code is ErrorCode.ENHANCE_YOUR_CALM

    def test_flood_of_unique_blocks_keeps_caches_bounded(self, decoder: Decoder) -> None:
        for number in range(2 * NAMES_MAX):
            text = b"%d" % number
            decoder.decode(STABLE + literal(b"x-a", text) + literal(b"x-" + text, text))
            decoder.decode(b"\x83\x86\xbe\x04" + string(b"/" + text))
        assert 0 < len(decoder._headers.blocks) <= BLOCKS_MAX
        assert 0 < len(decoder._headers.heads) <= HEADS_MAX
        assert 0 < len(decoder._placement._by_raw) <= NAMES_MAX

    def test_large_header_lists_are_not_cached(self, decoder: Decoder) -> None:
        decoder.decode(STABLE + b"\x40" + string(b"expect") + string(b"v" * 3000))
        large = decoder.decode(b"\x83\x86\xc0\xbf\xbe\xbe").head
        assert decoder._headers.blocks == {} and large.fields not in decoder._headers.heads


class TestAppendixC:
    """RFC 7541 appendix C.3 to C.6: the worked examples."""

    REQUESTS = (
        "828684410f7777772e6578616d706c652e636f6d",
        "828684be58086e6f2d6361636865",
        "828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565",
    )
    REQUESTS_HUFFMAN = (
        "828684418cf1e3c2e5f23a6ba0ab90f4ff",
        "828684be5886a8eb10649cbf",
        "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
    )

    @pytest.mark.parametrize("octets", [REQUESTS, REQUESTS_HUFFMAN], ids=["C.3", "C.4"])
    def test_rfc_request_examples_decode(self, octets: tuple[str, str, str]) -> None:
        decoder = Decoder(requests=True, promoted=PATHS | {b"cache-control", b"custom-key"})
        start = (
            (b":method", b"GET"),
            (b":scheme", b"http"),
            (b":path", b"/"),
            (b":authority", b"www.example.com"),
        )
        first, second, third = [decoder.decode(bytes.fromhex(text)).head for text in octets]
        assert first.fields == start
        assert second.fields == (*start, (b"cache-control", b"no-cache"))
        assert third.fields == (
            start[0],
            (b":scheme", b"https"),
            (b":path", b"/index.html"),
            start[3],
            (b"custom-key", b"custom-value"),
        )

    RESPONSES = (
        "4803333032580770726976617465611d4d6f6e2c203231204f637420323031332032303a31333a323120474d54"
        "6e1768747470733a2f2f7777772e6578616d706c652e636f6d",
        "4803333037c1c0bf",
        "88c1611d4d6f6e2c203231204f637420323031332032303a31333a323220474d54c05a04677a69707738666f6f3d"
        "4153444a4b48514b425a584f5157454f50495541585157454f49553b206d61782d6167653d333630303b20766572"
        "73696f6e3d31",
    )
    RESPONSES_HUFFMAN = (
        "488264025885aec3771a4b6196d07abe941054d444a8200595040b8166e082a62d1bff6e919d29ad171863c78f0b"
        "97c8e9ae82ae43d3",
        "4883640effc1c0bf",
        "88c16196d07abe941054d444a8200595040b8166e084a62d1bffc05a839bd9ab77ad94e7821dd7f2e6c7b335dfdf"
        "cd5b3960d5af27087f3672c1ab270fb5291f9587316065c003ed4ee5b1063d5007",
    )

    @pytest.mark.parametrize("octets", [RESPONSES, RESPONSES_HUFFMAN], ids=["C.5", "C.6"])
    def test_rfc_response_examples_decode_with_eviction(self, octets: tuple[str, str, str]) -> None:
        reads = frozenset({b"cache-control", b"content-encoding", b"location"})
        decoder = Decoder(requests=False, promoted=reads)
        decoder.decode(integer(256, 5, 0x20) + b"\x88")
        first, second, third = [decoder.decode(bytes.fromhex(text)) for text in octets]
        assert first.head.status == 302
        assert first.head.value(b"location") == b"https://www.example.com"
        assert extras(first) == [(b"date", b"Mon, 21 Oct 2013 20:13:21 GMT")]
        assert second.head.status == 307
        assert second.extra.value(b"date") == b"Mon, 21 Oct 2013 20:13:21 GMT"
        assert third.head.fields == (
            (b":status", b"200"),
            (b"cache-control", b"private"),
            (b"location", b"https://www.example.com"),
            (b"content-encoding", b"gzip"),
        )
        assert extras(third) == [
            (b"date", b"Mon, 21 Oct 2013 20:13:22 GMT"),
            (b"set-cookie", b"foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1"),
        ]


def test_all_encodings_of_header_list_share_one_cache_entry() -> None:
    """Each representation of the same list is the same head."""
    fields = [*POST_FIELDS, (b"te", b"trailers"), (b"user-agent", b"x")]
    peer, decoder = Peer(), Decoder(requests=True, promoted=frozenset({b"user-agent"}))
    heads = {
        id(decoder.decode(peer.say([Saying(field, how, by_index, huffman) for field in fields])).head)
        for how in (How.PLAIN, How.INSERTED, How.INDEXED)
        for by_index in (False, True)
        for huffman in (False, True)
    }
    assert len(heads) == 1
