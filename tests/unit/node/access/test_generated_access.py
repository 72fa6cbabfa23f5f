"""Random histories of a user's secret. `ACCESS_SEEDS=1000 pytest THIS_FILE` runs more of them.

1. A login that the secret names, and that RabbitMQ has accepted, keeps working.
2. A revoked login never works again.
3. The printed remedies end every stuck state.
4. Wherever a deployment's calls fall, the secret ends with the deployed fields and a login that works.
"""

import os
import random
import re
from contextlib import suppress

import pytest

from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.user_secrets import UserOrders
from rabbitmq_ec2.custom_resources.protocol import RejectedError
from tests.unit.node.access.overlap import TO_THE_END
from tests.unit.node.access.used_cluster import DAY, USERS
from tests.unit.node.fakes import THROTTLED

STEPS = 20
LAG_SECONDS = 20


class History:
    def __init__(self, cluster, deployments, seed):
        self.cluster = cluster
        self.deployments = deployments
        self.random = random.Random(seed)
        self.user = USERS[seed % len(USERS)]
        self.revoked = set()
        self.leaked = set()
        self.rolled_back_to = set()
        self.export = {}
        cluster.on_delete = self.deleting

    def deleting(self, username):
        cluster = self.cluster
        ended = {one for one in cluster.all_logins(self.user) if one.username == username and cluster.accepts(one)}
        if not self.is_behind_deployment():
            assert cluster.login(self.user) not in ended - self.revoked - self.leaked, (
                "the secret's working login is deleted"
            )
        self.revoked |= ended

    def is_behind_deployment(self):
        """A revocation ends versions, so also one whose login a deployment has copied. `status` reports that."""
        store = self.cluster.store
        current = store.versions[self.user][store.labels(self.user)["AWSCURRENT"]]
        password = self.cluster.login(self.user).password
        copies = [one for one in store.versions[self.user].values() if password in one["SecretString"]]
        if current["VersionId"] not in self.rolled_back_to or current == copies[-1]:
            return False

        order = UserOrders(self.cluster.host.table, self.cluster.world.clock).read().get(self.user)
        return order is not None and order.has_revoked(current["VersionId"], current["CreatedDate"])

    def step(self):
        rotations = (self.rotate, self.rotate, self.revoke, self.leak, self.schedule)
        others = (self.edit, self.roll_back, self.boot, self.restore, self.connect, self.degrade_reads, self.wait)
        overlaps = (self.deploy,) * 6 if self.user == "orders" else ()
        action = self.random.choice(rotations + others + overlaps)
        print("--", action.__name__)

        cluster = self.cluster
        before = cluster.login(self.user)
        worked = cluster.accepts(before)
        action()

        is_unchanged = cluster.login(self.user) == before and before not in self.leaked
        if worked and is_unchanged and not self.is_behind_deployment():
            assert cluster.accepts(before), "an applied current login stopped working"
        assert not any(map(cluster.accepts, self.revoked)), "a revoked login works again"

    def command(self, **flags):
        interrupt_after = self.random.choice([None, None, self.random.randrange(6)])
        return self.cluster.rotate(self.user, interrupt_after, **flags) == 0

    def rotate(self):
        if self.command():
            assert self.cluster.accepts(self.cluster.login(self.user))

    def revoke(self):
        self.command(revoke=True)

    def leak(self):
        self.leaked = set(self.cluster.all_logins(self.user))
        self.cluster.is_reachable = self.random.random() < 0.5
        if self.command(leaked=True):
            self.revoked |= self.leaked
            assert not self.cluster.connections
            assert self.cluster.accepts(self.cluster.login(self.user))

    def schedule(self):
        with suppress(NotYet, *AwsError):
            self.cluster.scheduled(self.user)

    def deploy(self):
        cluster = self.cluster
        host = f"host-{self.random.random()}"
        worked = cluster.accepts(cluster.login(self.user))

        chance = self.random.choice([0.01, 0.05, 0.3])
        stride = self.random.choice([1, 3, TO_THE_END])
        self.deployments.start(host, lambda: stride if self.random.random() < chance else 0)
        self.deployments.advance(self.random.choice([0, self.random.randrange(12)]))
        self.random.choice([self.rotate, self.revoke, self.leak, self.schedule, self.wait])()
        try:
            self.deployments.finish()
        except RejectedError:  # its remedy is to deploy again
            cluster.store.lag = lambda: 0
            self.deployments.deploy(host)

        cluster.wait(600)
        assert cluster.endpoint(self.user) == host, "the deployed fields are lost"
        assert cluster.accepts(cluster.login(self.user)) or not worked, "the deployment locked the user out"

    # Nothing can tell that a read misses a manual change, so no command follows one within the lag.

    def edit(self):
        self.cluster.edit(self.user)
        self.cluster.world.clock.sleep(LAG_SECONDS)

    def roll_back(self):
        self.cluster.roll_back(self.user)
        self.rolled_back_to.add(self.cluster.store.labels(self.user)["AWSCURRENT"])
        self.cluster.world.clock.sleep(LAG_SECONDS)

    def boot(self):
        with suppress(*AwsError):
            self.cluster.boot(self.random.choice([self.leak, self.revoke, self.wait]))
        self.cluster.wait(90)  # until the node is ready

    def restore(self):
        """An earlier export brings back the deleted logins that a rotation had created."""
        cluster = self.cluster
        self.follow_remedies()
        cluster.objects = self.export | cluster.objects
        cluster.wait(90)
        self.export = {key: one for key, one in cluster.objects.items() if key == f"users/{self.user}-2"}

    def connect(self):
        self.cluster.connections |= set(filter(self.cluster.accepts, self.cluster.all_logins(self.user)))

    def degrade_reads(self):
        def lag():
            if self.random.random() < 0.02:
                raise THROTTLED
            return self.random.choice([0, LAG_SECONDS])

        self.cluster.store.lag = lag

    def wait(self):
        self.cluster.wait(self.random.choice([30, 600, 7200, 3 * DAY]))

    def follow_remedies(self):
        cluster = self.cluster
        cluster.store.lag = lambda: 0
        for _ in range(2):  # a resumed rotation can leave clients on the old login
            cluster.wait(6 * DAY)
            told = " ".join(cluster.warnings())
            for name, revoke in re.findall(r"`rabbitmq-ec2 rotate (\S+)( --revoke)? --env ENV --yes`", told):
                assert cluster.rotate(name, revoke=bool(revoke)) == 0

        cluster.wait(6 * DAY)
        assert cluster.warnings() == []
        assert list(filter(cluster.accepts, cluster.all_logins(self.user))) == [cluster.login(self.user)]


def test_a_history_fails_if_a_rolled_back_login_is_deleted_without_a_revocation(cluster, deployments):
    history = History(cluster, deployments, USERS.index("orders"))
    deployments.deploy("new")
    history.roll_back()

    with pytest.raises(AssertionError, match="working login is deleted"):
        history.deleting(cluster.login("orders").username)


@pytest.mark.parametrize("seed", range(int(os.environ.get("ACCESS_SEEDS", "30"))))
def test_access_follows_the_secret_through_any_history(cluster, deployments, seed):
    history = History(cluster, deployments, seed)
    for _ in range(STEPS):
        history.step()

    if seed % 2:
        history.follow_remedies()
    else:
        cluster.store.lag = lambda: 0
        history.revoked |= set(cluster.all_logins(history.user))
        assert cluster.rotate(history.user, leaked=True) == 0
    assert not any(map(cluster.accepts, history.revoked))
