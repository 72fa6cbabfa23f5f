"""What can happen to a Spring service on one broker. Each situation returns what it observed."""

import time
from contextlib import suppress
from threading import Lock
from urllib.parse import quote

import pika

from tests.lab.clients.spring.services import ServiceError
from tests.lab.clients.team import Team
from tests.lab.clients.test_clients import within
from tests.lab.clients.tls_broker import NAME, OTHER_NAME
from tests.lab.teams.test_team_limits import deploy

EXPECTED = {}
"""By situation, what it observes with the manual's recipes."""
COMMAND_LINE = Lock()
"""A command that runs in this process replaces its standard output."""
TEXT = pika.BasicProperties(content_type="text/plain", delivery_mode=2)


def expects(**observed):
    def register(situation):
        EXPECTED[situation] = observed
        return situation

    return register


class SpringTeam(Team):
    """Its user has a secret of the same name."""

    def __init__(self, broker, directory, secrets):
        super().__init__(broker.brokers, directory)
        self.secrets = secrets
        endpoint = {"host": NAME, "port": broker.port, "vhost": self.name, "ca_certificate": broker.authority}
        secrets[self.name] = endpoint | {"username": self.name, "password": "jobs"}

    def add_login(self):
        name = f"{self.name}-2"
        self.broker.api("PUT", f"users/{name}", {"password": "rotated", "tags": ""})
        self.broker.api("PUT", f"permissions/{self.name}/{name}", dict.fromkeys(("configure", "write", "read"), ".*"))
        return {"username": name, "password": "rotated"}

    def channel(self):
        return self.broker.channel(vhost=self.name)

    def fill(self, service, jobs, properties=TEXT):
        """Starts the service on a backlog."""
        service.start()
        service.stop()
        with self.channel() as channel:
            for job in jobs:
                channel.basic_publish(service.name, "job", job, properties)
        service.start()

    def inspect(self, queue):
        with self.channel() as channel:
            return channel.queue_declare(queue, passive=True).method

    def wait_for_dead_letters(self, count, seconds=70):
        with self.channel() as channel:
            within(seconds, lambda: channel.queue_declare("dead-letter", passive=True).method.message_count >= count)

    def replay(self):
        with COMMAND_LINE:
            self.dead_letters("replay", "--yes")

    def connections(self):
        return {connection["name"] for connection in self.broker.api("GET", f"connections/username/{self.name}")}


def numbered(kind, count):
    return [f"{kind}-{number}" for number in range(count)]


def finishes(service, jobs, seconds=60):
    return within(seconds, lambda: set(jobs) <= set(service.count("done")))


def left_after_stop(team, service):
    """Asks the queues themselves, because their statistics are seconds old."""
    service.stop()
    assert within(30, lambda: team.inspect(service.queue).consumer_count == 0)
    time.sleep(2)  # for dead letters on their way

    counts = {queue: team.inspect(queue).message_count for queue in (service.queue, "dead-letter")}
    return {queue: count for queue, count in counts.items() if count}


def tally(service):
    done = service.count("done")
    return {"done": len(done), "repeated": done.total() - len(done)}


def resumes(team, service):
    with team.channel() as channel:
        channel.basic_publish(service.name, "job", "ok-afterwards", TEXT)
    return finishes(service, ["ok-afterwards"], 90)


@expects(works=True)
def ordinary_job(_team, service):
    try:
        service.start()
        service.publish("ok-1")
    except ServiceError as error:
        return {"works": False, "error": str(error)}
    return {"works": finishes(service, ["ok-1"])}


@expects(refused=True)
def wrong_host_name(team, service):
    team.secrets[team.name]["host"] = OTHER_NAME
    error = ordinary_job(team, service).get("error", "")
    return {"refused": f"No subject alternative DNS name matching {OTHER_NAME}" in error}


@expects(is_the_secrets=True)
def configured_port(team, service):
    """The default port is not this test's, so the service gets a host name that its JVM cannot resolve."""
    team.secrets[team.name]["host"] = "nowhere.example.test"
    service.start()
    [port] = service.count("port")
    return {"is_the_secrets": int(port) == team.secrets[team.name]["port"]}


@expects(protocols={"AMQP 1-0"})
def protocol_in_use(team, service):
    assert ordinary_job(team, service)["works"]
    names = team.connections()

    def protocols():
        return {one["name"]: one["protocol"] for one in team.broker.api("GET", f"vhosts/{team.name}/connections")}

    assert within(30, lambda: names and names <= protocols().keys())
    return {"protocols": {protocols()[name] for name in names}}


@expects(works=True)
def certificate_from_acm(team, service):
    del team.secrets[team.name]["ca_certificate"]
    return ordinary_job(team, service)


@expects(works=True)
def default_virtual_host(team, service):
    team.broker.api("PUT", f"permissions/%2F/{team.name}", dict.fromkeys(("configure", "write", "read"), ".*"))
    team.secrets[team.name]["vhost"] = "/"
    return ordinary_job(team, service)


@expects(kept={"dead-letter": 1}, done=3, repeated=0, left={})
def failing_jobs(team, service):
    service.start()
    service.publish("ok-1", "flaky-1", "broken-1")
    finishes(service, ["ok-1", "flaky-1"])
    team.wait_for_dead_letters(1)
    kept = left_after_stop(team, service)

    team.fix_the_cause()
    team.replay()
    service.start()
    finishes(service, ["broken-1"], 30)
    return {"kept": kept, "left": left_after_stop(team, service), **tally(service)}


@expects(kept={"dead-letter": 5}, done=5, repeated=0, left={})
def failing_batch(team, service):
    jobs = ["ok-1", "ok-2", "broken-1", "ok-3", "ok-4"]
    team.fill(service, jobs)
    team.wait_for_dead_letters(5)
    kept = left_after_stop(team, service)

    team.fix_the_cause()
    team.replay()
    service.start()
    finishes(service, jobs, 30)
    return {"kept": kept, "left": left_after_stop(team, service), **tally(service)}


@expects(kept={"dead-letter": 1}, kept_after_replay={"dead-letter": 1})
def unreadable_message(team, service):
    team.fill(service, ["ok-1"], pika.BasicProperties(content_type="text/plain", content_encoding="no-such-charset"))
    team.wait_for_dead_letters(1)
    kept = left_after_stop(team, service)

    team.replay()
    service.start()
    team.wait_for_dead_letters(1)
    return {"kept": kept, "kept_after_replay": left_after_stop(team, service)}


@expects(done=50, repeated=0, left={})
def database_outage(team, service):
    jobs = numbered("broken", 50)
    team.fill(service, jobs)
    assert within(60, lambda: service.count("failed"))
    time.sleep(8)

    team.fix_the_cause()
    finishes(service, jobs)
    return {"left": left_after_stop(team, service), **tally(service)}


@expects(done=150, repeated=0, left={})
def backlog(team, service):
    """Each job takes far less than the consumer timeout, and all together take three times as long."""
    timeout = {"pattern": "orders$", "apply_to": "quorum_queues", "definition": {"consumer-timeout": 10_000}}
    deploy(team.broker, team.name, policies={"timeout": timeout})

    jobs = numbered("slow", 150)
    team.fill(service, jobs)
    finishes(service, jobs, 150)
    time.sleep(5)
    return {"left": left_after_stop(team, service), **tally(service)}


@expects(done=30, repeated=0, left={"dead-letter": 1})
def crashing_job(team, service):
    deploy(team.broker, team.name, queues={"delivery_limit": 3})
    jobs = numbered("ok", 30)
    team.fill(service, ["crashing-1", *jobs])
    team.wait_for_dead_letters(1)
    finishes(service, jobs, 30)
    return {"left": left_after_stop(team, service), **tally(service)}


@expects(done=1, repeated=0, left={})
def shutdown_during_a_job(team, service):
    service.start()
    service.publish("long-1")
    assert within(60, lambda: service.count("started"))
    return {"left": left_after_stop(team, service), **tally(service)}


@expects(done=1, repeated=0)
def job_while_stopped(team, service):
    team.fill(service, ["ok-1"])
    finishes(service, ["ok-1"], 30)
    return tally(service)


def after_revocation(team, service):
    return {
        "resumes": resumes(team, service),
        "publishes": within(20, lambda: service.ask("publish", service.name, "job", "ok-2") == "ok"),
        "is_live": "BROKEN" not in service.count("liveness"),
    }


@expects(resumes=True, publishes=True, is_live=True)
def revoked_login(team, service):
    """The service can read the new login only after its old one was refused."""
    service.start()
    login = team.add_login()
    team.broker.api("DELETE", f"users/{team.name}")
    time.sleep(12)

    team.secrets[team.name] |= login
    return after_revocation(team, service)


@expects(resumes=True, publishes=True, is_live=True)
def rotation_with_revocation(team, service):
    """In the order of `rotate --revoke`, and long before the service's next periodic read."""
    service.start()
    time.sleep(2)
    team.secrets[team.name] |= team.add_login()
    team.broker.api("DELETE", f"users/{team.name}")
    return after_revocation(team, service)


@expects(is_live=False)
def deleted_user(team, service):
    service.start()
    team.broker.api("DELETE", f"users/{team.name}")
    return {"is_live": not within(90, lambda: "BROKEN" in service.count("liveness"))}


@expects(resumes=True)
def reconnection_without_secrets_manager(team, service):
    service.start()
    del team.secrets[team.name]
    time.sleep(35)

    [connection] = team.connections()
    team.broker.api("DELETE", f"connections/{quote(connection)}")
    assert within(30, lambda: connection not in team.connections())
    return {"resumes": resumes(team, service)}


@expects(resumes=True)
def unavailable_queue(team, service):
    """As a classic queue on a node that is being replaced, it is gone, and the service cannot declare it."""

    def declare():
        with team.channel() as channel:
            channel.exchange_declare(service.name, "topic", durable=True)
            channel.queue_declare(service.queue, durable=True)
            channel.queue_bind(service.queue, service.name, "#")

    declare()
    service.start("shop.declare=false")
    with team.channel() as channel:
        channel.queue_delete(service.queue)
    time.sleep(30)

    declare()
    return {"resumes": resumes(team, service)}


@expects(reports_unroutable=True, reports_full_queue=True)
def refused_messages(team, service):
    service.start()
    with team.channel() as channel, suppress(pika.exceptions.NackError):
        channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        for job in numbered("ok", 10):
            channel.basic_publish("", "full", job)

    return {
        "reports_unroutable": "No queue is bound" in service.ask("publish", "amq.direct", "nowhere", "ok-1"),
        "reports_full_queue": "did not confirm" in service.ask("publish", "", "full", "ok-2"),
    }


@expects(keeps_its_connection=True, publishes=True)
def stalled_confirms(team, service):
    deploy(team.broker, team.name, max_channels=150)
    service.start()
    with team.channel() as channel:
        channel.queue_declare("stalled", durable=True)
    service.publish("ok-before")
    assert within(30, lambda: len(team.connections()) == 2), "the listener and the publisher have one each"
    before = team.connections()

    queue = f"'{team.name}_stalled'"
    team.broker.evaluate(f"sys:suspend({queue}).")
    try:
        for job in numbered("ok", 250):
            service.ask("submit", "", "stalled", job)
        time.sleep(12)
    finally:
        team.broker.evaluate(f"sys:resume({queue}).")

    publishes = within(60, lambda: service.ask("publish", service.name, "job", "ok-afterwards") == "ok")
    return {"keeps_its_connection": team.connections() == before, "publishes": publishes}


@expects(consumers=30)
def many_consumers(team, service):
    service.start("spring.rabbitmq.listener.simple.concurrency=30")
    within(20, lambda: team.inspect(service.queue).consumer_count == 30)
    return {"consumers": team.inspect(service.queue).consumer_count}
