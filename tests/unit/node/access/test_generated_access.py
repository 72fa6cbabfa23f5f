"""Random histories of a user's secret. `ACCESS_SEEDS=1000 pytest THIS_FILE` runs more of them.

1. A login that the secret names, and that RabbitMQ has accepted, keeps working.
2. A revoked login never works again.
3. The printed remedies end every stuck state.
"""

import os
import random
import re
from contextlib import suppress

import pytest

from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.errors import NotYet
from tests.unit.node.access.used_cluster import DAY, USERS
from tests.unit.node.fakes import THROTTLED

STEPS = 20
LAG_SECONDS = 20


class History:
    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.random = random.Random(seed)
        self.user = USERS[seed % len(USERS)]
        self.revoked = set()
        self.leaked = set()
        self.export = {}
        cluster.on_delete = self.deleting

    def deleting(self, username):
        cluster = self.cluster
        ended = {one for one in cluster.all_logins(self.user) if one.username == username and cluster.accepts(one)}
        assert cluster.login(self.user) not in ended - self.revoked - self.leaked, (
            "the secret's working login is deleted"
        )
        self.revoked |= ended

    def step(self):
        rotations = (self.rotate, self.rotate, self.revoke, self.leak, self.schedule)
        others = (self.edit, self.roll_back, self.boot, self.restore, self.connect, self.degrade_reads, self.wait)
        action = self.random.choice(rotations + others)
        print("--", action.__name__)

        cluster = self.cluster
        before = cluster.login(self.user)
        worked = cluster.accepts(before)
        action()

        if worked and cluster.login(self.user) == before and before not in self.leaked:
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

    # Nothing can tell that a read misses a manual change, so no command follows one within the lag.

    def edit(self):
        self.cluster.edit(self.user)
        self.cluster.world.clock.sleep(LAG_SECONDS)

    def roll_back(self):
        self.cluster.roll_back(self.user)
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
            for name, revoke in re.findall(r"`rotate (\S+)( --revoke)?`", " ".join(cluster.warnings())):
                assert cluster.rotate(name, revoke=bool(revoke)) == 0

        cluster.wait(6 * DAY)
        assert cluster.warnings() == []
        assert list(filter(cluster.accepts, cluster.all_logins(self.user))) == [cluster.login(self.user)]


@pytest.mark.parametrize("seed", range(int(os.environ.get("ACCESS_SEEDS", "30"))))
def test_access_follows_the_secret_through_any_history(cluster, seed):
    history = History(cluster, seed)
    for _ in range(STEPS):
        history.step()

    if seed % 2:
        history.follow_remedies()
    else:
        cluster.store.lag = lambda: 0
        history.revoked |= set(cluster.all_logins(history.user))
        assert cluster.rotate(history.user, leaked=True) == 0
    assert not any(map(cluster.accepts, history.revoked))
