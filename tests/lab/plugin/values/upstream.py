"""Invalid input that stock RabbitMQ refuses with an internal error instead of a reason
(docs/architecture.md#broker-plugin).

Each stores nothing and ends only the sender's own request, session or connection. Nothing else belongs here.
"""

import re
from typing import NamedTuple

from rabbitmq_ec2.drills.crashes import Pattern
from tests.lab.plugin.values.samples import TEXT


class Refusal(NamedTuple):
    """Regular expressions."""

    case: str
    error: str
    """What the sender gets, and then what the broker logs: RabbitMQ 4.3.9 tells a client no details."""
    crash: Pattern | None = None
    """The crash report, if there is one."""


_NO_INTEGER = "|".join(re.escape(name) for name, value in TEXT.items() if value.number is None)
_INTERNAL = r"Amqp10: .*amqp:internal-error.*"

REFUSALS = (
    # NaN or infinity among a method's arguments.
    Refusal(
        r"amqp091\|(queue|exchange|binding|consumer)\|[^|]+\|(float|double) (nan|-?inf)\|",
        "Amqp091: the connection is closed",
        Pattern("rabbit_reader", "rabbit_binary_parser:parse_table"),
    ),
    # NaN or infinity in a message's headers.
    Refusal(
        r"amqp091\|header\|[^|]+\|(float|double) (nan|-?inf)\|",
        "Amqp091: 541",
        Pattern("rabbit_channel", "rabbit_binary_parser.parse_table"),
    ),
    # A stream offset that is neither an integer nor text.
    Refusal(
        r"amqp091\|consumer\|x-stream-offset\|"
        r"(true|false|void|bytes|(float|double|decimal) [^|]+|[\w ]*(array|table)[\w ]*)\|",
        "Amqp091: 541",
        Pattern("rabbit_channel", "osiris_log,resolve_offset_location"),
    ),
    # A reserved annotation in the `modified` outcome.
    Refusal(r"amqp10\|modified\|mine\|", _INTERNAL + "settle_op_from_outcome"),
    # A user ID that is not binary.
    Refusal(r"amqp10\|property\|user-id\|(?!binary\|)", _INTERNAL + "case_clause"),
    # A described type of the application's own, where AMQP prescribes another type.
    Refusal(r"amqp10\|(header|property)\|[^|]+\|described\|", _INTERNAL + "record_for"),
    # A list of stream filters without any text.
    Refusal(
        r"amqp091\|consumer\|x-stream-filter\|(deep|mixed|empty) array\|",
        "Amqp091: 541",
        Pattern("rabbit_channel", "osiris_bloom,init_matcher"),
    ),
    Refusal(
        r"amqp10\|filter\|rabbitmq:stream-filter\|(deep|mixed|empty) list\|", _INTERNAL + "osiris_bloom,init_matcher"
    ),
    # An invalid `x-match` that the refusal cannot quote.
    Refusal(r"amqp091\|binding\|x-match\|(array of text|mixed table|text latin-1|text emoji)\|", "Amqp091: 541"),
    Refusal(r"amqp10\|binding\|x-match\|text format\|", _INTERNAL + "Invalid x-match"),
    # A null among a binding's arguments.
    Refusal(
        r"http\|binding\|[^|]+\|(null|mixed list)\|",
        r"Http: POST bindings/\S+ 500",
        Pattern("cowboy_stream_h", "null_not_allowed"),
    ),
    # A stream's size that is out of range: the import ignores the refusal.
    Refusal(r"definitions\|queue\|x-stream-[\w-]+-bytes\|", "Definitions: the import declared nothing"),
    # In a declaration: a type that AMQP 0-9-1 lacks, or an unknown `x-delayed-type`.
    Refusal(r"amqp10\|(queue|exchange|binding)\|", _INTERNAL + r"function_clause.*\{mc_amqpl,\s*(to_091|unwrap),"),
    Refusal(r"amqp10\|exchange\|x-delayed-type\|", _INTERNAL + "precondition_failed"),
    # Text where a number belongs.
    Refusal(
        rf"stomp\|\w+\|(priority|timestamp|prefetch-count|x-priority|x-message-ttl|x-expires|x-max-length|x-max-priority"
        rf"|x-stream-filter-size-bytes)\|({_NO_INTEGER})\|",
        "Stomp12: .*Processing error",
    ),
    Refusal(
        rf"stream\|queue\|[\w-]+-(bytes|size)\|({_NO_INTEGER})\|",
        "Streams: the connection is closed",
        Pattern("rabbit_stream_reader", "rabbit_stream_manager:stream_queue_arguments"),
    ),
    # Further routing keys as text, where AMQP 0-9-1 requires a list.
    Refusal(r"stomp\|header\|B?CC\|", "Stomp12: .*Processing error.*unacceptable_type_in_header"),
    # A maximum age that is not text.
    Refusal(
        r"http\|policy\|max-age\|(?!text )",
        r"Http: PUT policies/\S+ 500",
        Pattern("cowboy_stream_h", "rabbit_amqqueue:check_max_age"),
    ),
    # Invalid text that is not ASCII: the refusal that quotes it cannot be encoded.
    Refusal(
        r"(http|definitions)\|[^|]+\|[^|]+\|text (latin-1|emoji)\|",
        r"Http: (PUT|POST) \S+ 500",
        Pattern("cowboy_stream_h", "thoas_encode.*:halt_response"),
    ),
    Refusal(
        r"stomp\|[^|]+\|[^|]+\|emoji\|",
        "Stomp12: the connection is closed",
        Pattern("rabbit_stomp_reader", "iolist_size.*PRECONDITION_FAILED.*rabbit_stomp_frame,serialize"),
    ),
    # A property of more than 255 bytes.
    Refusal(
        r"stomp\|header\|[^|]+\|(256|5000) bytes\|",
        "Stomp12: .*content_properties_shortstr_overflow",
        Pattern("rabbit_stomp_reader", "content_properties_shortstr_overflow"),
    ),
    # A session that does not outlive its connection cannot subscribe with QoS 1 (docs/clients.md).
    Refusal(r"mqtt\|connect\|session-expiry\|uint 0\|", "Mqtt5: reason code 0x80"),
)

JSON_LISTING = Pattern("cowboy_stream_h", "invalid_byte")
"""The first attempt at a listing that JSON cannot express. Any request that ends in it still fails its case."""

CRASHES = [JSON_LISTING, *(refusal.crash for refusal in REFUSALS if refusal.crash)]


_LINE_START = re.compile(r"^\S+ \S+ \[\w+\] <[\d.]+> ", re.MULTILINE)


def is_refusal(case, error, log):
    text = f"{error}\n{_LINE_START.sub('', log)}"
    return any(re.match(one.case, str(case)) and re.match(one.error, text, re.DOTALL) for one in REFUSALS)
