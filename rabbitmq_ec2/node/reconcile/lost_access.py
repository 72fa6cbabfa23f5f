"""Closes the connections that lose access when a login's permissions change.

RabbitMQ checks a permission when a consumer starts and then remembers it, so an open connection keeps what it had. From
4.3.9 on, it closes the connections for any change of a pattern, but not on a node that is away, and not for a tag. The
ledger records each loss before the change. Any agent can thus finish the job.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from rabbitmq_ec2.cluster.applied_objects import Loss
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.reconcile.run import Run

AT_ONCE = 32
"""Connections that are closed at the same time, because each one whose client has stopped reading takes seconds."""

Rights = Mapping[str, str]
"""Regular expressions, by the name of the right."""


def impersonation(tags: Collection[str]) -> Rights:
    """The only tag that a connection uses, as a right that the login has in each of its virtual hosts."""
    return {"impersonate": ".*" if "impersonator" in tags else ""}


@contextmanager
def changing_access(run: Run, login: str, before: Mapping[str, Rights], after: Rights) -> Iterator[None]:
    """Surrounds a change that leaves the login with `after` in each of the virtual hosts in `before`."""
    narrowed = {vhost: rights for vhost, rights in before.items() if _is_narrowed(rights, after)}
    if not narrowed:
        yield
        return

    nodes = sorted(run.broker.running_nodes())
    losses = [Loss(login, vhost, dict(rights), nodes) for vhost, rights in narrowed.items()]
    run.ledger.losses += [loss for loss in losses if loss not in run.ledger.losses]
    run.save_ledger()

    yield

    for loss in losses:
        with run.attempt(user=login):
            _close(run, loss)


def finish_closing(run: Run) -> None:
    """Handles the losses that earlier passes have left.

    Call it after the permissions were listed. A change that is dropped here as not made is then made again.
    """
    for loss in list(run.ledger.losses):
        with run.attempt(user=loss.login):
            _close(run, loss)


def _close(run: Run, loss: Loss) -> None:
    broker = run.broker

    # The change was never made, or has been rolled back.
    if not _is_narrowed(loss.before, _rights(broker, loss.login, loss.vhost)):
        run.ledger.losses.remove(loss)
        return

    # The listing silently leaves out a node that does not answer. Unlike the statistics, it has the newest connections.
    running = {node for node, runs in broker.running_nodes().items() if runs}.intersection(loss.nodes)
    connections = broker.get(f"connections/username/{quoted(loss.login)}", list) if running else []
    names = [one["name"] for one in connections if one["vhost"] == loss.vhost and one["node"] in running]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        closings = [pool.submit(broker.close_connection, name) for name in names]
    for closing in closings:
        closing.result()
    if names:
        log.info("user %s: closed %d connections to %s, which have lost access", loss.login, len(names), loss.vhost)

    members = broker.running_nodes()
    missed = [node for node in loss.nodes if node in members and not (node in running and members[node])]
    run.ledger.losses.remove(loss)
    if missed:
        run.ledger.losses.append(loss._replace(nodes=missed))


def _rights(broker: Broker, login: str, vhost: str) -> Rights:
    """Empty if the login has no access, or no longer exists."""
    for rights in broker.optional_list(f"users/{quoted(login)}/permissions"):
        if rights["vhost"] == vhost:
            tags = broker.get(f"users/{quoted(login)}", dict)["tags"]
            return {**rights, **impersonation(tags)}
    return {}


def _is_narrowed(before: Rights, after: Rights) -> bool:
    """As in RabbitMQ, any change of a pattern counts. Without any rights, the login may not even connect."""
    return not after or any(pattern and after[right] != pattern for right, pattern in before.items())
