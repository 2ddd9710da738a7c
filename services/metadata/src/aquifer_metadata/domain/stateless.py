"""Allocates the ids of stateless brokers, and makes topics coordinated where all brokers are stateless."""

from collections.abc import Collection, Mapping
from typing import Final

from aquifer_core.cluster_metadata.topology import BrokerInfo, are_all_stateless
from aquifer_core.config.declared import with_implied_mode
from aquifer_core.config.definitions import refusal
from aquifer_core.config.topic import DISKLESS_ENABLE, DISKLESS_MODE, is_coordinated, is_true
from aquifer_core.errors import InvalidConfigurationError

FIRST_ID: Final = 1_000_000_000
# Ids stay below 2**30: Java clients name their connection to a coordinator 2**31 - 1 - id.
_IDS: Final = 70_000_000

_ONLY_COORDINATED: Final = "every broker is stateless, and those serve only coordinated topics"


def id_at(version: int) -> int:
    """The id that is allocated in a version of the cluster. Versions never repeat, even after a rebuild."""
    return FIRST_ID + version % _IDS


def check_successor(announced: BrokerInfo, previous: BrokerInfo) -> None:
    """Keeps a stateless broker from taking the id, and so the replicas, of another kind of broker.

    Raises:
        InvalidConfigurationError: The id belongs to a broker with a disk.
    """
    if announced.is_stateless and not previous.is_stateless:
        raise InvalidConfigurationError(
            f"another broker has been configured with node.id={announced.broker_id}; start this"
            f" stateless broker again, and keep configured ids below {FIRST_ID}",
            metadata={"brokerId": str(announced.broker_id)},
        )


def with_default_mode(
    configs: Mapping[str, str], brokers: Collection[BrokerInfo]
) -> Mapping[str, str]:
    """Returns a new topic's configs, made coordinated by default if all brokers are stateless.

    A registered broker with a disk counts even while it is stopped. A topic stays coordinated for
    good, so the choice must not depend on a passing outage.

    Raises:
        InvalidConfigurationError: The configs need a broker with a disk, and there is none.
    """
    if is_coordinated(configs) or not are_all_stateless(brokers):
        return configs
    # This adds the two diskless settings where they are unset. A value that the request has set
    # itself stays, and is refused below unless it makes the topic coordinated.
    completed_configs = with_implied_mode(configs)
    for key, suits_stateless in (
        (DISKLESS_ENABLE, is_true(completed_configs, DISKLESS_ENABLE)),
        (DISKLESS_MODE, is_coordinated(completed_configs)),
    ):
        if not suits_stateless:
            remedy = f"{_ONLY_COORDINATED}; remove the setting, or add a broker with a disk"
            raise refusal(key, completed_configs[key], remedy)
    return completed_configs
