"""Listings survive objects that RabbitMQ cannot encode. tests/lab/teams/test_odd_objects.py has real brokers."""

import json
import struct

import pytest

from rabbitmq_ec2.cluster import bert, listings
from rabbitmq_ec2.cluster.backup.definitions import IDENTITY, Index, identities, same
from rabbitmq_ec2.cluster.broker import WITHOUT_MEMBER, Broker, quoted
from rabbitmq_ec2.cluster.errors import ServerError
from rabbitmq_ec2.cluster.loopback import CUT_OFF, Answer, decoded


def term(value):
    """Bytes are binaries, and text is an atom."""
    if isinstance(value, bytes):
        return b"m" + struct.pack(">I", len(value)) + value
    if isinstance(value, str):
        return b"w" + bytes([len(value)]) + value.encode()
    if isinstance(value, dict):
        return b"t" + struct.pack(">I", len(value)) + b"".join(term(part) for pair in value.items() for part in pair)
    if isinstance(value, tuple):
        return b"h" + bytes([len(value)]) + b"".join(map(term, value))
    return b"l" + struct.pack(">I", len(value)) + b"".join(map(term, value)) + b"j" if value else b"j"


def broker(as_json, as_bert, status=200):
    def request(method, path, *, timeout, accept=""):
        if not accept:
            return as_json
        return Answer(status, b"\x83" + term(as_bert[path])) if path in as_bert else Answer(406, b"")

    return Broker(request)


LATIN = [[("name", b"caf\xe9"), ("arguments", {b"k": "true"}), ("policy", ""), ("members", [])]]


@pytest.mark.parametrize(
    "failure",
    [Answer(500, ""), Answer(502, ""), CUT_OFF, decoded(200, b'[{"na'), decoded(200, b"[" * 50 + b"]" * 50),
     decoded(200, b"[" * 100_000 + b"]" * 100_000)],
)  # fmt: skip
def test_a_listing_that_is_not_usable_as_json_is_read_as_erlang_terms(failure):
    [queue] = broker(failure, {"/api/queues": LATIN}).get("queues", list)
    assert queue == {"name": r"caf\xe9", "arguments": {"k": True}, "policy": None, "members": []}
    assert (quoted(queue["name"]), listings.flaw(queue)) == ("caf%E9", r"caf\xe9 is not UTF-8")


def test_a_failing_health_check_names_such_a_queue():
    body = {"queues": [{b"name": b"caf\xe9", b"virtual_host": b"/", b"type": "rabbit_quorum_queue"}]}
    assert broker(Answer(500, ""), {f"/api/{WITHOUT_MEMBER}": body}, 503).without_member() == [r"caf\xe9"]


def test_operator_policies_are_read_as_parameters():
    parameters = [[("vhost", b"/"), ("name", b"drop-head:\xe9"), ("value", [(b"pattern", b"^\xe9$")])]]
    [policy] = broker(Answer(500, ""), {"/api/parameters/operator_policy": parameters}).get("operator-policies")
    assert (policy["name"], policy["pattern"]) == (r"drop-head:\xe9", r"^\xe9$")


def test_a_failure_in_both_formats_is_an_error():
    failing = broker(Answer(500, "crashed"), {})
    with pytest.raises(ServerError, match="GET /api/queues: HTTP 500: crashed"):
        failing.get("queues")


def test_a_huge_number_does_not_fail_a_listing():
    assert decoded(200, b"[%s]" % (b"9" * 5000)).body[0] > 2**64


def test_deep_values_are_cut_off():
    value = bert.decode(b"\x83" + (b"t\0\0\0\1" + term(b"k")) * 20_000 + b"j")
    assert listings.flaw(value) == "a value is nested too deeply"
    assert json.dumps(value).count("{") == bert.MAX_DEPTH


def test_numbers_processes_and_incomplete_terms():
    pid = b"X" + term("rabbit@a") + bytes(12)
    data = b"\x83h\5a\7b\xff\xff\xff\xfeF" + struct.pack(">d", 1.5) + b"n\5\1\0\0\0\0\1" + pid
    assert bert.decode(data) == (7, -2, 1.5, -(2**32), None)
    for size in range(len(data)):
        with pytest.raises(ValueError, match="cut off"):
            bert.decode(data[:size])


def test_a_binding_that_cannot_be_listed_hides_only_those_of_its_exchange():
    lists = {
        "exchanges": [{"vhost": vhost, "name": name} for vhost in ("a", "b") for name in ("", "x", "y")],
        "bindings/a": ["of a"],
        "exchanges/b/y/bindings/source": ["of y in b"],
    }

    def request(method, path, **_):
        found = lists.get(path.removeprefix("/api/").partition("?")[0])
        return Answer(200, found) if found else Answer(500, "")

    assert listings.bindings(Broker(request)) == (["of a", "of y in b"], [("b", "x")])
    assert listings.bindings(Broker(request), {("b", "y")}) == (["of y in b"], [])


HASHED, UNHASHED = {"name": "orders", "password_hash": "h"}, {"name": "orders", "has_password": True}


def with_failing_export(answers):
    answers = {"definitions": Answer(500, ""), "overview": Answer(200, {"rabbitmq_version": "4"}), **answers}
    return Broker(lambda _, path, **__: answers.get(path.removeprefix("/api/").partition("?")[0], Answer(200, [])))


@pytest.mark.parametrize(
    "answers",
    [
        {listings.USERS_API: Answer(200, [HASHED]), "users": Answer(200, [UNHASHED])},
        {listings.USERS_API: Answer(404, ""), "users": Answer(200, [HASHED])},
    ],
    ids=["4.4 with the plugin", "4.3 without"],
)
def test_users_keep_their_hashes_when_the_export_fails(answers):
    failing = with_failing_export(answers)
    assert listings.definitions(failing)[0]["users"] == listings.users(failing) == [HASHED]


def test_an_export_fails_rather_than_lose_the_passwords():
    failing = with_failing_export({listings.USERS_API: Answer(404, ""), "users": Answer(200, [UNHASHED])})
    with pytest.raises(ServerError, match="GET /api/definitions"):
        listings.definitions(failing)


@pytest.mark.parametrize(
    ("arguments", "flaw"),
    [
        ({"Not UTF-8, base64 is: Y2Fm6Q==": 1}, r"caf\xe9 is not UTF-8"),
        ({"k": [{"Not UTF-8, base64 is: Y2\nFm6Q==": 1}]}, r"caf\xe9 is not UTF-8"),
        ({"Not UTF-8, base64 is: é": 1}, None),
        ({"k": "Not UTF-8, base64 is: 6Q=="}, None),
    ],
)
def test_an_argument_name_that_rabbitmq_shows_in_base64_cannot_be_copied_but_breaks_no_listing(arguments, flaw):
    item = {"arguments": arguments}
    assert (listings.flaw(item), listings.unexportable(item), listings.breaks_listings(item)) == (flaw, flaw, None)


@pytest.mark.parametrize("section", ["queues", "bindings"])
def test_a_backup_matches_however_its_rabbitmq_showed_an_argument_name(section):
    fields = dict.fromkeys(IDENTITY[section], "x")
    saved = fields | {"arguments": {"caf\U0010ffe9": None}, "table": "BGNhZulW"}
    live = saved | {"arguments": {"Not UTF-8, base64 is: Y2Fm6Q==": None}}

    assert Index({section: [live]}).find(section, saved) == live
    assert same(saved, live)
    assert identities({section: [saved]}) == identities({section: [live]})
    assert not same(saved, live | {"table": "BGNhZuhW"})
