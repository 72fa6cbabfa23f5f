"""What goes away for a while and comes back: a zone, a host, Consul, RabbitMQ."""

import random
import time

from rabbitmq_ec2.drills.cluster import WatchedCluster
from rabbitmq_ec2.drills.faults import Fault, Options
from rabbitmq_ec2.drills.faults.node_loss import power_cut
from rabbitmq_ec2.drills.faults.repairs import without_repairs
from rabbitmq_ec2.drills.traffic import PREFIX
from rabbitmq_ec2.operations.errors import OperationError

NOTICED_SECONDS = 30.0
"""By then brokers, Consul and load balancers have all noticed that a zone is out (net_ticktime is 15 s)."""


def partition(seconds: float, *, links_only: bool = False) -> Fault:
    """One zone cut off from everything; or only from the other zones, while AWS and load balancers reach all."""
    command, what = ("cut-links", "from the other zones only") if links_only else ("cut", "from everything")

    def fault(cluster: WatchedCluster, options: Options) -> None:
        zones = list(cluster.environment.availability_zones)
        zone = random.Random(options.seed).choice(zones)  # noqa: S311 - not for secrets
        with cluster.lab.temporary_fault(command, zone, undo=("heal", zone)):
            cluster.mark(f"{zone} cut off {what}")
            time.sleep(seconds)
        cluster.mark(f"{zone} healed")

    return fault


def lose_while_zone_is_out(count: int) -> Fault:
    """A zone stays cut off, and nodes of the others are lost in turn: the two that are left must serve."""

    def fault(cluster: WatchedCluster, options: Options) -> None:
        *others, out = cluster.environment.nodes
        with cluster.lab.temporary_fault("cut", out.availability_zone, undo=("heal", out.availability_zone)):
            cluster.mark(f"{out.availability_zone} cut off")
            time.sleep(NOTICED_SECONDS)
            for node in others[:count]:
                power_cut(cluster, [node.name], options.replace_after)
                cluster.wait_serving(node.name)
                cluster.mark(f"{node.name} serves")
            time.sleep(NOTICED_SECONDS)
        cluster.mark(f"{out.availability_zone} healed")

    return fault


SUSPECTED = """\
Suspected = fun(Active) -> lists:usort([Queue || Queue <- rabbit_amqqueue:list(), C <- rabbit_amqqueue:consumers(Queue),
  node(element(1, C)) =:= '%s', element(5, C) =:= Active, element(6, C) =:= suspected_down]) end, """
"""The queues with a consumer on a node that is taken for lost."""

MOVE = """\
Move = fun
  Move([], Times) when Times > 0 -> timer:sleep(20), Move(Suspected(false), Times - 1);
  Move([_ | _] = Queues, _) ->
    [{ok, _} = rabbit_queue_type_ra:transfer_leadership(Queue, Node) || Queue <- Queues, Node <- %s,
      Node =/= amqqueue:get_leader_node(Queue)]
end, spawn(fun() -> catch Move([], 2500) end)."""
"""Gives these queues another leader as soon as there are any. It starts before the outage, so that it is not late."""

KEPT = """\
Kept = fun(State) -> lists:sum([map_size(element(5, C)) || Map <- tuple_to_list(State), is_map(Map),
  C <- maps:values(Map), is_tuple(C), element(1, C) =:= consumer, element(3, C) =:= suspected_down]) end,
%s = lists:any(fun(Queue) -> {ok, {_, Count}, _} = ra:local_query(amqqueue:get_pid(Queue), Kept, 5000), Count > 0 end,
  Suspected(true))."""
"""Whether a consumer that is both active and lost holds messages. RabbitMQ's timeout does not know such a consumer."""

KEPT_LIMIT = 90.0
"""Seconds until the nodes' agents must have had its messages delivered again."""

ATTEMPTS = 5
"""The leaders must move within a moment of the consumers' loss, so an attempt can miss the defect."""


def move_leads_while_zone_is_out(cluster: WatchedCluster, _: Options) -> None:
    """Queues get other leaders just when consumers' zone is out. RabbitMQ 4.3 then keeps what these consumers had."""
    *others, out = cluster.environment.nodes

    def evaluate(expression: str, limit: float = 0) -> OperationError | None:
        """Repeats it until it succeeds. Returns the last error if `limit` seconds pass first."""
        deadline = time.monotonic() + limit
        while True:
            try:
                cluster.lab.run_on(others[0].name, "rabbitmqctl", "eval", SUSPECTED % f"rabbit@{out.name}" + expression)
                return None
            except OperationError as error:
                if time.monotonic() >= deadline:
                    return error

    move = MOVE % ("[" + ", ".join(f"'rabbit@{node.name}'" for node in others) + "]")
    for _attempt in range(ATTEMPTS):
        if error := evaluate(move):
            raise error
        with cluster.lab.temporary_fault("cut", out.availability_zone, undo=("heal", out.availability_zone)):
            cluster.mark(f"{out.availability_zone} cut off")
            if not (missed := evaluate(KEPT % "true", 2 * NOTICED_SECONDS)):
                cluster.mark("messages are kept for consumers that are gone")
                if evaluate(KEPT % "false", KEPT_LIMIT):
                    raise OperationError(
                        f"the messages were still kept after {KEPT_LIMIT:.0f} s", "See the agents' logs."
                    )
                cluster.mark("they are delivered again")
        cluster.mark(f"{out.availability_zone} healed")
        if not missed:
            return
        cluster.wait_healthy(300, ignored=["leaders"])
    raise OperationError(f"{ATTEMPTS} attempts did not provoke the defect: {missed}", "Run the drill again.")


def freeze(seconds: float) -> Fault:
    """All processes of one node stand still."""

    def fault(cluster: WatchedCluster, options: Options) -> None:
        node = random.Random(options.seed).choice(cluster.names)  # noqa: S311
        with cluster.lab.temporary_fault("freeze", node, undo=("thaw", node)):
            cluster.mark(f"{node} frozen")
            time.sleep(seconds)
        cluster.thaws.append((node, time.time()))
        cluster.mark(f"{node} resumes")

    return fault


def stop_consul(count: int, seconds: float = 60) -> Fault:
    """Consul stopped on so many nodes while RabbitMQ runs."""

    def fault(cluster: WatchedCluster, _: Options) -> None:
        nodes = cluster.names[:count]
        systemctl = ("systemctl", *nodes, "--")
        with cluster.lab.temporary_fault(
            *systemctl, "stop", "consul.service", undo=(*systemctl, "start", "consul.service")
        ):
            cluster.mark(f"Consul stopped: {', '.join(nodes)}")
            time.sleep(seconds)
        cluster.mark("Consul started again")

    return fault


def kill_rabbitmq(cluster: WatchedCluster, options: Options) -> None:
    """The broker of one node killed eight times, as soon as systemd has started it again."""
    node = random.Random(options.seed).choice(cluster.names)  # noqa: S311
    for number in range(1, 9):
        cluster.lab.fault("systemctl", node, "--", "kill", "--signal=KILL", "rabbitmq-server.service")
        cluster.mark(f"RabbitMQ killed on {node} ({number})")
        time.sleep(9)


HANG = """\
spawn(fun() ->
  [erlang:suspend_process(Pid) || {Ref, #{port := Port}} <- maps:to_list(ranch:info()), Port > 15000,
                                  {_, Pid} <- ranch_server:get_connections_sups(Ref)],
  timer:sleep(%d000)
end)."""
"""Takes connections to the HTTP listeners and answers none. It ends with the process that asked for it."""


def hang_management_api(seconds: int) -> Fault:
    """The management API of all nodes takes requests and does not answer. Brokers and clients are well."""

    def fault(cluster: WatchedCluster, _: Options) -> None:
        for node in cluster.names:
            cluster.lab.run_on(node, "rabbitmqctl", "eval", HANG % seconds)
        cluster.mark("the management API hangs on all nodes")
        time.sleep(seconds)
        cluster.mark("the management API answers again")

    return fault


def alarm_memory(seconds: float) -> Fault:
    """One node is over its memory watermark: RabbitMQ makes every publisher of the cluster wait."""

    def fault(cluster: WatchedCluster, _: Options) -> None:
        set_watermark = ("rabbitmqctl", "set_vm_memory_high_watermark")
        node = cluster.names[0]
        try:
            cluster.lab.run_on(node, *set_watermark, "absolute", "1MB")
            cluster.mark(f"memory alarm on {node}")
            time.sleep(seconds)
        finally:
            cluster.lab.run_on(node, *set_watermark, "0.6")
        cluster.mark("memory alarm cleared")

    return fault


MEMBER = """\
{element(1, amqqueue:get_pid(element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"%s">>))))), node()}"""
"""The process that holds a queue's member on a node, as Ra calls it."""


def stop_queue_members(seconds: float) -> Fault:
    """Two of a queue's three members are stopped inside their brokers: nobody can lead it until they run again."""

    def fault(cluster: WatchedCluster, _: Options) -> None:
        queue = f"{PREFIX}address-1"
        seen = [found for answer in cluster.now().brokers.values() for found in answer.queues]
        leader = next(found.leader for found in seen if found.name == queue)
        last = leader.removeprefix("rabbit@")  # were it first, the two others would elect another one
        nodes = [next(name for name in cluster.names if name != last), last]

        def tell(function: str) -> None:
            for node in nodes:
                cluster.lab.run_on(node, "rabbitmqctl", "eval", f"ra:{function}(quorum_queues, {MEMBER % queue}).")

        with without_repairs(cluster):
            try:
                tell("stop_server")
                cluster.mark(f"queue {queue} has one member left of three")
                time.sleep(seconds)
            finally:
                tell("restart_server")
        cluster.mark(f"queue {queue} has its members again")

    return fault
