"""Describes how brokers treat copied topics that ACLs protect in their source cluster.

A broker without an authorizer *withholds* such a topic: it serves the topic's records to nobody.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum
from typing import Final, Protocol

from aquifer_core.cluster_metadata.links import named
from aquifer_core.config.protection import protection_of
from aquifer_core.health.findings import Finding, FindingCode

ALLOW_UNPROTECTED: Final = "aquifer.allow.unprotected.copies"
"""The broker setting with which an operator accepts that everyone reads such topics."""
IS_PROTECTED: Final = "which their source protects with ACLs"
WITHHELD_REMEDY: Final = (
    "set authorizer.class.name on those brokers, or accept that every client reads the records "
    f"with {ALLOW_UNPROTECTED}=true there"
)


class Guard(StrEnum):
    """To whom a broker serves a protected topic.

    A broker whose level `protects_copies` registers one of these as a feature.
    """

    NOBODY = "protected-withheld"
    """It has no authorizer."""
    ACLS = "protected-by-acls"
    """To super users and to those whom an ACL allows, whatever `allow.everyone.if.no.acl.found` says."""
    ACCEPTED = "protected-as-others"
    """To the same clients as any other topic."""


class _Broker(Protocol):
    @property
    def broker_id(self) -> int: ...
    @property
    def alive(self) -> bool: ...
    @property
    def features(self) -> Collection[str]: ...


class _Topic(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def configs(self) -> Mapping[str, str]: ...


def withholding_brokers(brokers: Iterable[_Broker]) -> list[int]:
    """The ids of the live brokers that serve no protected topic."""
    return sorted(one.broker_id for one in brokers if one.alive and Guard.NOBODY in one.features)


def withheld_text(broker_ids: Collection[int], topics: Collection[str], why: str) -> str:
    """Says which brokers withhold which topics. `why` is a clause about the topics."""
    what = (
        f"brokers {list(broker_ids)} have no authorizer, and serve no record of these topics, {why}"
    )
    return "".join(named(what, topics))


def withheld_findings(brokers: Iterable[_Broker], topics: Iterable[_Topic]) -> list[Finding]:
    """Returns findings for the topics that live brokers withhold, or nothing if no broker withholds any.

    One finding names the topics that are known to be protected at their source. Another names the
    topics whose source has not said.
    """
    if not (broker_ids := withholding_brokers(brokers)):
        return []
    # Topic names by protection at the source: True, False, or None if the source has not said.
    names: dict[bool | None, list[str]] = {}
    for topic in topics:
        names.setdefault(protection_of(topic.configs), []).append(topic.name)
    ask = "upgrade the link's manager or the replica's source, and let the source's brokers run; otherwise "
    findings: list[Finding] = []
    if protected := names.get(True):
        cause = withheld_text(broker_ids, protected, IS_PROTECTED)
        findings.append(
            FindingCode.RECORDS_WITHHELD.found("protected topics", cause, WITHHELD_REMEDY)
        )
    if unchecked := names.get(None):
        why = "whose source has not said whether it has ACLs"
        cause = withheld_text(broker_ids, unchecked, why)
        findings.append(
            FindingCode.RECORDS_WITHHELD.found("unchecked topics", cause, ask + WITHHELD_REMEDY)
        )
    return findings
