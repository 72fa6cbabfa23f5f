"""A virtual host with the cluster's policies and all that surrounds the queue under test. It serves case after case."""

from dataclasses import dataclass
from itertools import product

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, DISCARD_REASONS, FILTER
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from tests.lab.queues.combinations.replicas import Replicas
from tests.lab.queues.test_queue_semantics import management
from tests.lab.support.brokers import Brokers

LIMITS = Queues(max_length=10**6, max_length_bytes=2**30, delivery_limit=20)

SECOND = "second"
"""The other queue that transactions publish to."""
SUBSCRIBER = "subscriber"
"""A healthy queue on the exchange `shared`, through which retry loops return."""
TAPPED = ("dead", "shared", "loop")
"""Dead-letter exchanges that have a lasting queue, so that a letter does not end in a temporary one alone."""

WAIT_QUEUES = {"loop": "shared", "long-loop": "second-wait", "second-wait": "shared"}
"""Each has an exchange of its own name, and dead-letters to this one."""


def _witness_discards(channel):
    """Copies to `dead-letter` what expires or is dropped, so that it can be accounted for.

    The cluster's filter discards such a message, and RabbitMQ does not let it continue in a loop.
    """
    channel.exchange_declare("witness", "headers", durable=True)
    for exchange in ("loop", "long-loop", "self"):
        channel.exchange_bind("witness", exchange)

    for exchange, reason in product((FILTER, "witness"), DISCARD_REASONS):
        channel.queue_bind(DEAD_LETTER, exchange, arguments={"x-match": "all-with-x", "x-last-death-reason": reason})


@dataclass
class Team:
    brokers: Brokers
    replicas: Replicas
    vhost: str

    def declare_surroundings(self):
        with self.brokers.channel(vhost=self.vhost) as channel:
            channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
            for exchange in ("dead", "shared", "unbound", "self", *WAIT_QUEUES):
                channel.exchange_declare(exchange, "fanout", durable=True)

            for queue, target in WAIT_QUEUES.items():
                arguments = {"x-message-ttl": 50, "x-dead-letter-exchange": target}
                channel.queue_declare(queue, durable=True, arguments=arguments)
                channel.queue_bind(queue, queue)

            channel.queue_declare(SECOND, durable=True)
            channel.queue_declare(SUBSCRIBER, durable=True)
            channel.queue_bind(SUBSCRIBER, "shared")
            channel.queue_bind(DEAD_LETTER, "dead")
            _witness_discards(channel)

    def set_policy(self, queue, definition, kind="policies"):
        """Replaces the policy of the previous case."""
        policy = {"pattern": f"^{queue}$", "apply-to": "quorum_queues", "priority": 1, "definition": definition}
        self.brokers.api("PUT", f"{kind}/{self.vhost}/case", policy)

    def remove_policy(self):
        self.brokers.api("DELETE", f"policies/{self.vhost}/case")

    def clean_up(self, queue):
        """After a failure: a queue that hangs occupies a core, and a stuck message would fail the next cases too."""
        self.brokers.api("DELETE", f"queues/{self.vhost}/{queue}")
        for waiting in WAIT_QUEUES:
            self.brokers.api("DELETE", f"queues/{self.vhost}/{waiting}/contents")

    def contents(self):
        return self.replicas.contents(self.vhost)

    def drops_head(self, queue):
        return self.replicas.overflow(self.vhost, queue) == "drop_head"

    def restart(self, queue):
        self.replicas.restart(self.vhost, queue)

    def move_leader(self, queue, follower):
        return self.replicas.move_leader(self.vhost, queue, follower)


def create_teams(brokers, count):
    replicas = Replicas(brokers)
    teams = [Team(brokers, replicas, f"team{number}") for number in range(count)]
    for team in teams:
        brokers.api("PUT", f"vhosts/{team.vhost}", {})

    run = Run(management(brokers), Declarations(LIMITS))
    ReconcileLimits().hold(run)
    assert not run.problems

    for team in teams:
        team.declare_surroundings()
    return teams
