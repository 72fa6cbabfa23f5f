"""Crash reports as RabbitMQ 4.3.6 logs them, shortened, and what they do to a drill and to a lab test."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from rabbitmq_ec2.operations import logs
from rabbitmq_ec2.operations.drill import run
from rabbitmq_ec2.operations.drill.catalog import BY_NAME
from rabbitmq_ec2.operations.drill.cluster import WatchedCluster
from rabbitmq_ec2.operations.drill.crashes import Crash, find_crashes
from rabbitmq_ec2.settings.load import load_environment
from tests.lab import broker_logs
from tests.unit.drill.test_report import result

SERVER = """\
[error] <0.825.0> ** Generic server rabbit_node_monitor terminating
[error] <0.825.0> ** Reason for termination ==
[error] <0.825.0> ** on_purpose
[error] <0.825.0>
[info] <0.9.0> accepting AMQP connection
[error] <0.825.0>   crasher:
[error] <0.825.0>     initial call: rabbit_node_monitor:init/1
[error] <0.825.0>     registered_name: []
[error] <0.825.0>     exception exit: on_purpose
[error] <0.824.0>     supervisor: {local,rabbit_node_monitor_sup}
[error] <0.824.0>     errorContext: child_terminated
[error] <0.824.0>     reason: on_purpose
[error] <0.824.0>     offender: [{pid,<0.825.0>},
[error] <0.824.0>                {id,rabbit_node_monitor},
"""
KILLED = """\
[error] <0.909.0>     supervisor: {local,plugin_part_failover}
[error] <0.909.0>     errorContext: child_terminated
[error] <0.909.0>     reason: killed
[error] <0.909.0>     offender: [{pid,<0.911.0>},
[error] <0.909.0>                {id,quorum_repair},
"""
REQUEST = """\
[error] <0.1020.0>   crasher:
[error] <0.1020.0>     initial call: cowboy_stream_h:request_process/3
[error] <0.1020.0>     exception error: no function clause matching
[error] <0.1020.0>       in function  proplists:get_keys/1 (proplists.erl:342)
[error] <0.1020.0>       in call from rabbit_mgmt_wm_nodes:all_nodes_raw/0 (rabbit_mgmt_wm_nodes.erl:52)
[error] <0.1019.0> Ranch listener a, connection process <0.1019.0>, stream 1 had its request process <0.1020.0> exit
"""


def crashes(text):
    return find_crashes("b1", text.splitlines())


@pytest.mark.parametrize("prefix", ["", "2026-12-27 13:31:54.624343+00:00 "], ids=["journal", "file"])
@pytest.mark.parametrize(
    "text",
    [
        SERVER,
        KILLED,
        "[error] <0.7.0> Error in process <0.7.0> on node b1@localhost with exit value:\n[error] <0.7.0> {badarg,[]}",
        "[error] <0.7.0> ** State machine '%2F_orders' terminating",
        "[error] <0.7.0> ** gen_event handler rabbit_alarm crashed.",
        "[error] <0.7.0> Ranch listener a had connection process started with x:start_link/3 at <0.8.0> exit with",
    ],
    ids=["server", "killed", "process", "state machine", "handler", "connection"],
)
def test_all_reports_about_one_process_are_one_unexpected_crash(text, prefix):
    [crash] = crashes("".join(prefix + line for line in text.splitlines(keepends=True)))
    assert not crash.is_expected()
    assert "accepting" not in crash.text


def test_other_errors_and_names_that_quote_a_report_are_no_crashes():
    assert not crashes(
        "[error] <0.7.0> closing AMQP connection: missed heartbeats\n"
        "[error] <0.7.0> Channel error: no queue '** State machine x terminating'\n"
        "[info] <0.7.0> connection name: [error] <0.8.0>   crasher:\n"
    )


def test_a_pattern_spans_a_crash_s_reports_and_excuses_no_other_crash():
    found = crashes(SERVER + KILLED + KILLED.replace("0.911", "0.912").replace("killed", "badarg"))
    patterns = ["exit: on_purpose .*rabbit_node_monitor_sup", "reason: killed .*quorum_repair"]
    assert [crash.is_expected(patterns) for crash in found] == [True, True, False]


def test_a_process_id_is_another_process_after_a_restart():
    assert len(crashes(KILLED + "[info] <0.2.0>  Starting RabbitMQ 4.3.6 on Erlang 29\n" + KILLED)) == 2


@pytest.mark.parametrize(
    "frame", ["in call from quorum_status_api:read/2 (quorum_status_api.erl:22)", "{mfargs,{quorum_repair,start_link"]
)
def test_a_routine_crash_is_expected_unless_the_plugin_is_in_it(frame):
    assert [crash.is_expected() for crash in crashes(REQUEST)] == [True]
    assert [crash.is_expected() for crash in crashes(f"{REQUEST}[error] <0.1019.0> {frame}")] == [False]


@pytest.fixture
def drilled(tmp_path, monkeypatch):
    """The failures of a drill whose brokers logged `by_instance`, with the instances' lines interleaved."""

    def failures(by_instance, expected=(), node="mq-a", **drill):
        lines = sorted((n, one, line) for one, text in by_instance.items() for n, line in enumerate(text.splitlines()))
        found = [(f"{n}{one}", logs.Line("", node, one, "", "rabbitmq", line)) for n, one, line in lines]
        if by_instance:
            monkeypatch.setattr(logs, "read", lambda *_: found)
        outcome = result()
        outcome.drill = replace(outcome.drill, expected_crashes=expected, **drill)
        run._check_logs(WatchedCluster(SimpleNamespace(environment=load_environment("local")), tmp_path), outcome)
        return outcome.failures

    return failures


def test_a_drill_fails_on_a_crash_that_it_does_not_expect_and_saves_the_report(drilled, tmp_path):
    assert drilled({"i-1": KILLED, "i-2": REQUEST}, ["reason: killed"]) == []
    [failure] = drilled({"i-1": SERVER, "i-2": KILLED}, ["reason: killed"])
    assert "mq-a i-1: initial call: rabbit_node_monitor:init/1, exception exit: on_purpose" in failure
    assert "errorContext: child_terminated" in (tmp_path / "crashes.log").read_text()


def test_only_stock_rabbitmq_on_a_node_that_cannot_write_may_crash_for_any_reason(drilled):
    broken, healthy, _ = (node.name for node in load_environment("local").nodes)
    assert drilled({"i-1": SERVER}, node=broken, unwritable_nodes=1) == []
    assert drilled({"i-1": SERVER}, node=healthy, unwritable_nodes=1)
    assert drilled({"i-1": SERVER}, node=broken)
    in_plugin = f"{REQUEST}[error] <0.1019.0> (quorum_status_api.erl:22)"
    assert drilled({"i-1": in_plugin}, node=broken, unwritable_nodes=1)


def test_a_drill_that_cannot_read_the_logs_fails(drilled, monkeypatch):
    def denied(*_):
        raise ClientError({"Error": {"Code": "AccessDeniedException"}}, "FilterLogEvents")

    monkeypatch.setattr(logs, "read", denied)
    assert "logs:FilterLogEvents" in drilled({})[0]


def test_lab_tests_see_each_crash_once_and_a_pattern_lasts_as_long_as_its_cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(broker_logs, "SETTLE_SECONDS", 0)
    watched, log = broker_logs.BrokerLogs(), tmp_path / "log"
    watched.watch_file(tmp_path, "b1", log)
    log.write_text(SERVER + KILLED)
    assert ["on_purpose" in crash.text for crash in watched.unexpected(["reason: killed"])] == [True]
    log.write_text(SERVER + KILLED + KILLED.replace("0.911", "0.912"))
    assert watched.unexpected([]) == []
    watched.watch_file(tmp_path / "another", "b1", tmp_path / "its log")
    (tmp_path / "its log").write_text(KILLED)
    assert "1 x b1: supervisor: {local,plugin_part_failover}" in broker_logs.describe(watched.unexpected([]))


@pytest.mark.parametrize(("options", "is_routine"), [("{spawn_opt,[{priority,max}]}", True), ("", False)])
def test_a_stop_may_kill_the_tls_sender_of_a_peer_but_not_of_a_client(options, is_routine):
    report = ["supervisor: {<0.247.0>,tls_dyn_connection_sup}", "reason: killed", f"tls_sender,start_link,[[{options}"]
    assert Crash("node", [report]).is_expected() is is_routine


@pytest.mark.parametrize(("reason", "is_routine"), [("{error,ra_command_failed}", True), ("badarg", False)])
def test_a_dead_letter_worker_may_lose_its_queue_while_it_starts(reason, is_routine):
    own = ["crasher:", "initial call: rabbit_fifo_dlx_worker:init/1", f"exception exit: {reason}"]
    crash = Crash("node", [own, ["{mfargs,{safeguard_dead_letters,start_worker,undefined}},"]])
    assert crash.is_expected() is is_routine


@pytest.mark.parametrize(("reason", "is_routine"), [("noconnection", True), ("badarg", False)])
def test_a_management_request_may_end_with_the_node_that_it_asks(reason, is_routine):
    listener = "Ranch listener {acceptor,{0,0,0,0,0,0,0,0},15671}, connection process <0.1569.0>, stream 199"
    line = f"[error] <0.1569.0> {listener} had its request process <0.15317.0> exit with reason {reason}"
    [crash] = find_crashes("node", [line, "[error] <0.1569.0>"])
    assert crash.is_expected() is is_routine


@pytest.mark.parametrize(("error", "is_routine"), [("file already exists", True), ("I/O error", False)])
def test_an_old_snapshot_may_outlast_its_deletion_while_it_is_open(error, is_routine):
    report = [f'{{{{nocatch,{{error,"delete file snapshots/1_2D56: {error}"}}}},', " {ra_snapshot,delete,2,[]}]}"]
    assert Crash("node", [report]).is_expected() is is_routine


@pytest.mark.parametrize(("error", "is_routine"), [("file already exists", True), ("I/O error", False)])
def test_a_follower_may_restart_over_a_snapshot_that_it_has_open(error, is_routine):
    report = ["error:{bad_return_from_state_function,", f' {{error, "delete file q/snapshots/4_1539: {error}"}}}}']
    assert Crash("node", [report]).is_expected() is is_routine


@pytest.mark.parametrize(
    ("reason", "is_routine"), [("{erpc,noconnection}", True), ("{badkey,5}", True), ("eio", False)]
)
def test_the_sender_of_a_snapshot_may_lose_its_receiver_or_its_entries(reason, is_routine):
    assert Crash("node", [[f"{{{reason},", " [{ra_server_proc,send_snapshots,9,[]}]}"]]).is_expected() is is_routine


@pytest.mark.parametrize(("reason", "is_routine"), [("{timeout,{q,n}}", True), ("{error,enospc}", False)])
def test_a_queue_may_go_while_reconciliation_waits_for_its_new_replica(reason, is_routine):
    report = ["** {{badmatch,", f"  {reason}}},", " [{rabbit_quorum_queue,do_add_member,4,"]
    assert Crash("node", [report]).is_expected() is is_routine


@pytest.mark.parametrize(("reason", "is_routine"), [("noconnect", True), ("{error,eio}", False)])
def test_the_sender_of_a_stream_may_lose_its_replica(reason, is_routine):
    report = [f"** {{{{badmatch,{reason}}},", " [{osiris_replica_reader,maybe_send_committed_chunk_id,1,"]
    assert Crash("node", [report]).is_expected() is is_routine


@pytest.mark.parametrize("child", ["rabbit_channel_sup", "ra_server_sup"])
def test_a_stall_may_hold_a_channel_or_a_replica_until_it_is_killed(child):
    report = [
        f"supervisor: {{<0.1.0>,{child}}}",
        "errorContext: shutdown_error",
        "reason: killed",
        "offender: [{id,channel}",
    ]
    assert Crash("node", [report]).is_expected(BY_NAME["efs-stall-3"].expected_crashes)
    assert not Crash("node", [report]).is_expected(BY_NAME["lose-one"].expected_crashes)


@pytest.mark.parametrize(
    ("reason", "is_expected"),
    [
        ("{timeout,\n  {gen_batch_server,call,\n  [ra_log_meta,", True),
        ("{badarg,\n  {gen_batch_server,call,\n  [ra_log_meta,", False),
        ("{{case_clause,{error,killed}},\n  [{rabbit_quorum_queue,delete,4,", True),
        ("{{case_clause,{error,eio}},\n  [{rabbit_quorum_queue,delete,4,", False),
        ("{{badmatch,\n  {timeout,\n  {q,'rabbit@a'}}},\n  [{rabbit_quorum_queue,start_cluster,1,", True),
        ("{{badmatch,\n  {timeout,\n  {q,'rabbit@a'}}},\n  [{delayed_exchange_broker,declare_queue,2,", False),
    ],
)
def test_a_stall_may_outlast_a_vote_or_the_declaration_or_deletion_of_a_queue(reason, is_expected):
    crash = Crash("node", [f"exception exit: {reason}".splitlines()])
    assert crash.is_expected(BY_NAME["efs-stall-3"].expected_crashes) is is_expected
    assert not crash.is_expected(BY_NAME["lose-one"].expected_crashes)
