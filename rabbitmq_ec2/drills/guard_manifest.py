"""The plugin's guards, as plugin/src/guards.json lists them. plugin/README.md describes the keys."""

from functools import cache
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter

from rabbitmq_ec2.cluster.rabbitmq_versions import numbers
from rabbitmq_ec2.installation import shipped

Version = Annotated[str, Field(pattern=r"^\d+\.\d+\.\d+$")]


class Purpose(BaseModel):
    """One reason to have a guard."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    kind: Literal["defect", "feature"]
    part: Literal[
        "safeguards", "delayed_exchange", "compatibility", "backup", "failover", "budgets", "temporary_queues"
    ]
    since: Version | None = None
    fixed: tuple[Version, ...] = ()
    problem: str
    behavior: str
    test: str

    def applies_to(self, version: tuple[int, ...]) -> bool:
        """Whether that RabbitMQ needs it. A node decides in the same way (plugin/src/core/plugin_manifest.erl)."""
        if self.since and version < numbers(self.since):
            return False

        fixed = [numbers(first) for first in self.fixed]
        return not any(version >= first for first in fixed if first[:2] == version[:2] or first == max(fixed))


class Guard(BaseModel):
    """Functions of one of RabbitMQ's modules that are guarded or left out together."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    module: str
    functions: tuple[Annotated[str, Field(pattern=r"^\w+/\d+$")], ...] = Field(min_length=1)
    owner: str
    unprotected: str | None
    """None if a node must not start without the guard."""
    purposes: tuple[Purpose, ...] = Field(min_length=1)

    @property
    def name(self) -> str:
        """As `status` shows it."""
        return f"{self.module}:{', '.join(self.functions)}"

    @property
    def full_names(self) -> list[str]:
        """Each function as `module:function/arity`."""
        return [f"{self.module}:{function}" for function in self.functions]

    def is_needed(self, version: tuple[int, ...]) -> bool:
        """Whether a node with that RabbitMQ and all parts loads it."""
        return any(purpose.applies_to(version) for purpose in self.purposes)


@cache
def guards() -> tuple[Guard, ...]:
    """For all versions of RabbitMQ."""
    return TypeAdapter(tuple[Guard, ...]).validate_json((shipped("plugin/src") / "guards.json").read_bytes())
