"""Who calls: whose credentials a request has, and which identity policies the caller has."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, timedelta

from moto.core.utils import utcnow
from moto.iam.models import Role, iam_backends
from moto.sts.models import sts_backends

from rabbitmq_ec2.lab.emulator.iam import role_chaining
from rabbitmq_ec2.lab.emulator.iam.policies import Principal
from rabbitmq_ec2.lab.emulator.refusals import Refused
from rabbitmq_ec2.lab.hosts.imds import Credentials
from rabbitmq_ec2.lab.paths import OPERATOR
from rabbitmq_ec2.settings.environment import EMULATED_ACCOUNT

ACCOUNT = EMULATED_ACCOUNT
"""moto has the same."""

_ADMINISTRATOR = json.dumps({"Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}})

SESSION_SECONDS = 6 * 3600
"""An instance's credentials live about as long in EC2."""

_RENEW_BEFORE = timedelta(minutes=30)
"""EC2 has new ones at least five minutes before the old ones end; SDKs ask from fifteen minutes on."""


@dataclass(frozen=True)
class Caller:
    """A principal with its identity policies, as JSON."""

    principal: Principal
    policies: Sequence[str]
    boundary: str | None = None
    context: Mapping[str, str] = field(default_factory=dict)
    """The condition keys that describe its role, in lower case."""
    inherited: frozenset[str] = frozenset()
    """What it needs on a role that it assumes: see `role_chaining.py`."""

    @property
    def is_operator(self) -> bool:
        """Whether identity policies allow everything."""
        return self.policies == (_ADMINISTRATOR,)


ANONYMOUS = Caller(Principal("anonymous", frozenset(), None), ())
"""The caller of a request without credentials. Only the policy of a resource can allow it anything."""


def identify(access_key: str, token: str | None) -> Caller:
    """Whose credentials these are. Raises `Refused` when they are nobody's, or have expired.

    The signature is not verified: who has a session's token has its secret too.
    """
    if access_key == OPERATOR:
        arn = f"arn:aws:iam::{ACCOUNT}:user/{OPERATOR}"
        return Caller(Principal(arn, frozenset([arn]), ACCOUNT), (_ADMINISTRATOR,))
    sessions = sts_backends[ACCOUNT]["aws"].assumed_roles
    session = next((s for s in reversed(sessions) if s.access_key_id == access_key), None)
    if session is None or session.session_token != token:
        raise Refused("unknown-credentials")
    if session.expiration <= utcnow():
        raise Refused("expired-credentials")
    names = frozenset([session.arn, session.role_arn])
    role = next((role for role in iam_backends[ACCOUNT]["aws"].roles.values() if role.arn == session.role_arn), None)
    tags = {f"aws:principaltag/{tag['Key'].lower()}": tag["Value"] for tag in (role.tags if role else ())}
    # https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_condition-keys.html#condition-keys-principalarn
    context = {"aws:principalarn": session.role_arn, **tags}
    return Caller(
        Principal(session.arn, names, ACCOUNT), *_policies_of(role), context, role_chaining.inherited(session)
    )


def instance_credentials(region: str, role_arn: str, instance_id: str) -> Credentials:
    """A session of an instance's role, named after the instance as EC2 does it; a new one before the old one ends."""
    backend = sts_backends[ACCOUNT]["aws"]
    mine = (s for s in reversed(backend.assumed_roles) if (s.session_name, s.role_arn) == (instance_id, role_arn))
    session = next(mine, None)
    if session is None or session.expiration - utcnow() < _RENEW_BEFORE:
        session = backend.assume_role(region, instance_id, role_arn, "", SESSION_SECONDS, "")
    return Credentials(
        session.access_key_id,
        session.secret_access_key,
        session.session_token,
        expiration=session.expiration.replace(tzinfo=UTC),
        last_updated=session.access_key.create_date.replace(tzinfo=UTC),
    )


def _policies_of(role: Role | None) -> tuple[Sequence[str], str | None]:
    """A role's inline and managed policies and its permissions boundary; none when it has been deleted."""
    if role is None:
        return (), None
    inline = (document if isinstance(document, str) else json.dumps(document) for document in role.policies.values())
    managed = (v.document for policy in role.managed_policies.values() for v in policy.versions if v.is_default)
    return (*inline, *managed), getattr(role, "boundary_document", None)
