"""No value that a client sends crashes a queue or a shared process, loses a confirmed message, or reaches another team.

A failure names its seed and cases. VALUES_SEED=N chooses other routes and samples for the long test, and
VALUES_CASE='CASE' replays one case in place of the short test's.
"""

import os

import pytest

from tests.lab.plugin.values import upstream
from tests.lab.plugin.values.cases import Case, generate
from tests.lab.plugin.values.samples import AMQP091, AMQP10
from tests.lab.plugin.values.team import arrives, broker_with_all_protocols
from tests.lab.plugin.values.trial import Trial
from tests.lab.support.brokers import broker_version

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("values"), pytest.mark.expects_crash(*upstream.CRASHES)]

NEVER = 2**63 - 1
UUID = "00010203-0405-0607-0809-0a0b0c0d0e0f"

DEFECTS = {
    "conversion": """
        amqp091|property|reply-to|latin-1|expired-at-most-once|headers|stream|amqp091
        amqp091|property|type|amqp-1.0|rejected-at-least-once|topic|stream|stomp
        stomp|header|x-amqp-1.0-properties|word|rejected-at-least-once|topic|stream|amqp091
        amqp10|property|content-encoding|float -0.0|direct|fanout|classic|amqp091
        amqp10|routing-key|suffix|beyond mqtt|direct|fanout|classic|mqtt
        amqp091|header|mine|text beyond mqtt|direct|fanout|classic|mqtt
        mqtt|property|response-topic|latin-1|rejected-at-least-once|topic|stream|amqp091
    """,
    "filter-value": """
        amqp10|annotation|x-stream-filter-value|ubyte 255|rejected-at-least-once|topic|stream|amqp10
    """,
    "modified-float": """
        amqp10|modified|x-mine|double 30.5|requeued|fanout|quorum|amqp10
    """,
    "ttl-annotation": """
        amqp10|annotation|x-basic-expiration|text word|direct|fanout|quorum|amqp091
    """,
    "stream-entry": """
        stream|entry|raw|latin-1|direct|fanout|stream|amqp091
        stream|annotation|x-cc|empty list|backup|fanout|stream|amqp091
    """,
    "null-annotation": """
        amqp10|annotation|x-mine|null|rejected-at-least-once|topic|stream|amqp10
    """,
    "described-annotation": """
        stream|annotation|x-mine|described|backup|fanout|stream|amqp091
        amqp10|annotation|x-mine|described as a section|direct|fanout|classic|amqp10
    """,
    "described-property": """
        amqp10|application-property|mine|described|direct|headers|classic|amqp10
    """,
    "long-routing-key": """
        stream|annotation|x-exchange|text 256 bytes|direct|fanout|stream|amqp091
        stream|annotation|x-routing-key|text 256 bytes|direct|fanout|stream|amqp091
        mqtt|routing-key|suffix|5000 bytes|direct|fanout|classic|amqp091
    """,
    "http-get": """
        amqp091|property|content-type|latin-1|direct|fanout|classic|http
    """,
    "segment-size": """
        amqp091|queue|x-stream-max-segment-size-bytes|long 0|direct|headers|stream|amqp091
        stream|queue|stream-max-segment-size-bytes|-1|backup|headers|stream|amqp091
    """,
    "max-age": """
        stream|queue|max-age|30|backup|headers|stream|amqp091
    """,
}
"""The cases of single defects, which plugin/src/guards.json refers to."""

ONCE_HARMFUL = f"""
amqp091|header|x-delay|decimal 30.50|rejected-at-least-once|delayed|quorum|amqp091
amqp091|header|x-delay|decimal hour|direct|delayed|quorum|amqp091
amqp091|header|mine|decimal 30.50|expired-at-most-once|headers|stream|amqp10
amqp091|property|message-id|invalid uuid|expired-at-most-once|headers|stream|stream
amqp10|application-property|mine|uuid|direct|fanout|classic|amqp091
amqp10|modified|x-opt-delivery-time|long {NEVER}|requeued|fanout|quorum|amqp10
amqp10|header|priority|text 30|direct|headers|stream|stomp
amqp091|consumer|x-consumer-timeout|long {NEVER}|direct|headers|quorum|amqp091
amqp091|queue|x-consumer-timeout|long {NEVER}|backup|headers|quorum|amqp091
amqp091|queue|x-mine|mixed table|direct|headers|quorum|amqp091
mqtt|user-property|x-delay|{NEVER}|rejected-classic|delayed|quorum|mqtt
http|queue|x-delayed-retry-min|number {NEVER}|direct|headers|quorum|amqp091
http|policy|message-ttl|number {NEVER}|direct|headers|quorum|amqp091
http|policy|expires|number {NEVER}|direct|headers|classic|amqp091
""" + "".join(DEFECTS.values())
"""These must work: a refusal is not enough."""

REFUSED_FROM = {"segment-size": (4, 3, 7), "max-age": (4, 4, 0)}
"""RabbitMQ's own fix for these defects is to refuse the declaration."""


ENCODE_OLD_NULL = """
Name = {symbol, <<"x-mine">>},
Sections = [{'v1_0.message_annotations', [{Name, null}]}, {'v1_0.data', <<"body">>}],
Sent = iolist_to_binary([amqp10_framing:encode_bin(Section) || Section <- Sections]),
{mc, mc_amqp, Data, Annotations} = mc:prepare(store, mc:init(mc_amqp, Sent, #{})),
Stored = {mc, mc_amqp, setelement(2, Data, [{Name, undefined}]), Annotations},
binary:match(iolist_to_binary(mc:protocol_state(Stored)), Sent) =/= nomatch.
"""
"""RabbitMQ 4.3.6 stores a null as `undefined`."""


def parsed(lines):
    return [Case.parse(line.strip()) for line in lines.splitlines() if line.strip()]


def not_working(cases, outcomes):
    fixed = [defect for defect, first in REFUSED_FROM.items() if broker_version() >= first]
    refusable = [case for defect in fixed for case in parsed(DEFECTS[defect])]
    return [str(case) for case in cases if outcomes[case] != "worked" and case not in refusable]


@pytest.fixture(scope="module")
def shared_trial(tmp_path_factory):
    with broker_with_all_protocols(tmp_path_factory.mktemp("broker"), 63) as broker:
        yield Trial(broker)


@pytest.fixture
def trial(shared_trial):
    shared_trial.forget()
    return shared_trial


def check(trial, seed, cases):
    """Returns the outcome of each case."""
    trial.run(cases)
    if trial.failures:
        pytest.fail(f"seed {seed}: {len(trial.failures)} failures\n\n" + "\n\n".join(trial.failures), pytrace=False)
    return trial.outcomes


def check_on_a_new_broker(directory, cluster, seed, cases):
    with broker_with_all_protocols(directory, cluster) as broker:
        return check(Trial(broker), seed, cases)


def test_a_sample_of_values_does_no_harm(trial):
    if replayed := os.environ.get("VALUES_CASE"):
        print(check(trial, "none", [Case.parse(replayed)]))
        return
    known = parsed(ONCE_HARMFUL)
    outcomes = check(trial, 1, known + generate(1, messages=80, others=60))
    assert not_working(known, outcomes) == []
    assert_mostly_delivered(outcomes)


@pytest.mark.parametrize(
    ("publisher", "section", "name", "value", "readers", "text"),
    [
        ("amqp091", "header", "price", AMQP091["decimal 30.50"], ("amqp10", "mqtt"), "30.50"),
        ("amqp091", "header", "x-price", AMQP091["decimal 30.50"], ("amqp10", "mqtt"), "30.50"),
        ("amqp10", "application-property", "id", AMQP10["uuid"], ("amqp091", "stomp", "mqtt"), UUID),
        ("amqp10", "annotation", "x-id", AMQP10["uuid"], ("amqp091", "stomp", "mqtt"), UUID),
        ("amqp10", "application-property", "sign", AMQP10["char"], ("amqp091", "mqtt"), "\U0001f407"),
        ("amqp10", "application-property", "price", AMQP10["decimal64 hour"], ("amqp091", "mqtt"), "3600000"),
    ],
    ids=["decimal", "x-decimal", "uuid", "x-uuid", "char", "decimal64"],
)
def test_a_value_that_another_protocol_lacks_arrives_as_text(trial, publisher, section, name, value, readers, text):
    queue = trial.team.new_name()
    with trial.team.client("amqp091") as client:
        client.declare_queue(queue, {})
        client.bind(queue, "amq.topic", queue, {})

    for protocol in sorted(readers, key="mqtt".__eq__):  # MQTT's copy stays in the queue
        with trial.team.client(protocol) as reader, trial.team.client(publisher) as sender:
            reader.listen(queue, {})
            sender.produce("amq.topic", queue, b"body", {section: {name: value.encoded}})
            assert arrives(reader, text.encode()), protocol
            reader.accept()
    trial.team.delete("queues", queue)


def test_a_null_annotation_that_4_3_6_stored_can_be_delivered(trial):
    assert trial.broker.evaluate(ENCODE_OLD_NULL) == "true"


def test_an_amqp_1_0_client_reads_a_queue_with_a_decimal_argument(trial):
    queue = trial.team.new_name()
    with trial.team.client("amqp091") as client:
        client.declare_queue(queue, {"price": AMQP091["decimal 30.50"].encoded})
    with trial.team.client("amqp10") as client:
        client.manage("GET", f"/queues/{queue}", None)
    trial.team.delete("queues", queue)


@pytest.mark.drill
@pytest.mark.parametrize("defect", DEFECTS)
def test_a_value_that_once_did_harm_works(trial, defect):
    """The short test runs these cases too. Apart, they show which guard a version of RabbitMQ needs."""
    cases = parsed(DEFECTS[defect])
    list(trial.attempts(cases))
    assert not trial.failures, "\n\n".join(trial.failures)
    assert not_working(cases, trial.outcomes) == []


@pytest.mark.drill
def test_every_value_in_every_part_of_a_message_does_no_harm(tmp_path):
    seed = int(os.environ.get("VALUES_SEED", "2"))
    assert_mostly_delivered(check_on_a_new_broker(tmp_path, 61, seed, generate(seed, others=0)))


@pytest.mark.drill
def test_values_in_arguments_and_policies_do_no_harm(tmp_path):
    seed = int(os.environ.get("VALUES_SEED", "2"))
    outcomes = list(check_on_a_new_broker(tmp_path, 62, seed, generate(seed, messages=0, others=4000)).values())
    assert outcomes.count("worked") > len(outcomes) / 4


def assert_mostly_delivered(outcomes):
    """A broker that refused everything would do no harm either."""
    of_messages = [outcome for case, outcome in outcomes.items() if case.is_message]
    assert of_messages.count("worked") > 0.7 * len(of_messages)
