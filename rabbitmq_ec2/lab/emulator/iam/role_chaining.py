"""A session's source identity and transitive tags, which go with it to every role that it assumes. moto drops both.

https://docs.aws.amazon.com/IAM/latest/UserGuide/id_credentials_temp_control-access_monitor.html
https://docs.aws.amazon.com/IAM/latest/UserGuide/id_session-tags.html#id_session-tags_role-chaining
"""

from collections.abc import Mapping
from typing import Any

from moto.core.responses import ActionResult
from moto.sts.responses import TokenResponse

from rabbitmq_ec2.lab.emulator.overrides import around

SET_SOURCE_IDENTITY, TAG_SESSION = "sts:SetSourceIdentity", "sts:TagSession"


def inherited(session: object) -> frozenset[str]:
    """The actions that a session needs on each role that it assumes, besides sts:AssumeRole."""
    return getattr(session, "lab_inherited", frozenset())


def requested(parameters: Mapping[str, Any]) -> frozenset[str]:
    """The same for what the request itself sets."""
    return _actions(parameters, tags="Tags.")


def _actions(parameters: Mapping[str, Any], *, tags: str) -> frozenset[str]:
    prefixes = {SET_SOURCE_IDENTITY: "SourceIdentity", TAG_SESSION: tags}
    return frozenset(action for action, start in prefixes.items() if any(key.startswith(start) for key in parameters))


@around(TokenResponse, "assume_role")
def _assume_role(original: Any, self: TokenResponse) -> ActionResult:
    access_key = self.get_access_key()
    caller = next((session for session in self.backend.assumed_roles if session.access_key_id == access_key), None)

    answer: ActionResult = original(self)
    session: Any = answer.result["Credentials"]  # type: ignore[index]
    session.lab_inherited = inherited(caller) | _actions(self.querystring, tags="TransitiveTagKeys.")
    return answer
