"""Publishes failed deletions to a Kafka topic."""

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from aiokafka import AIOKafkaProducer  # type: ignore[import-untyped]
from aiokafka.admin import AIOKafkaAdminClient, NewTopic  # type: ignore[import-untyped]
from aiokafka.errors import KafkaError, TopicAlreadyExistsError, for_code  # type: ignore[import-untyped]
from aquifer_client.kafka_security import security_arguments
from aquifer_core.errors import ErrorReason, UnavailableError

_CLIENT_ID: Final = "aquifer-manager"
_TIMEOUT_MS: Final = 10_000


class KafkaFailureTopic(AbstractAsyncContextManager["KafkaFailureTopic"]):
    """Writes to a compacted topic, which it creates if missing; implements `FailureTopic`.

    Connects on the first record, so that a manager can start without brokers.
    """

    def __init__(
        self, bootstrap_servers: str, topic: str, security: Mapping[str, str] | None = None
    ) -> None:
        self._security = security or {}
        security_arguments(self._security)  # invalid properties stop the start
        self._bootstrap_servers = bootstrap_servers
        self._topic = topic
        self._producer: Any = None

    async def __aexit__(self, *_: object) -> None:
        producer, self._producer = self._producer, None
        if producer is not None:
            await producer.stop()

    async def publish(self, key: str, value: bytes | None) -> None:
        try:
            if self._producer is None:
                self._producer = await self._connected()
            await self._producer.send_and_wait(self._topic, value, key=key.encode())
        except (KafkaError, OSError) as error:
            raise UnavailableError(
                f"cannot write to the topic {self._topic} at {self._bootstrap_servers}: {error!r}",
                reason=ErrorReason.PEER_UNAVAILABLE,
            ) from error

    async def _connected(self) -> Any:
        """Creates the topic if it is missing, and returns a started producer."""
        await self._make_topic()
        producer: Any = AIOKafkaProducer(
            bootstrap_servers=self._bootstrap_servers,
            client_id=_CLIENT_ID,
            acks="all",
            request_timeout_ms=_TIMEOUT_MS,
            **security_arguments(self._security),
        )
        try:
            await producer.start()
        except BaseException:
            await producer.stop()
            raise
        return producer

    async def _make_topic(self) -> None:
        """Creates the compacted topic unless it exists.

        Raises:
            KafkaError: The brokers refuse. Nothing may be written then, because a broker might
                create the topic automatically, with a retention that deletes its records.
        """
        admin: Any = AIOKafkaAdminClient(
            bootstrap_servers=self._bootstrap_servers,
            client_id=_CLIENT_ID,
            request_timeout_ms=_TIMEOUT_MS,
            **security_arguments(self._security),
        )
        try:
            await admin.start()
            if self._topic in await admin.list_topics():
                return
            # It asks for three replicas, like Kafka's internal topics. If that is refused, as in a
            # smaller cluster, it tries two, and then the brokers' default (-1).
            for replicas in (3, 2, -1):
                topic: Any = NewTopic(
                    name=self._topic,
                    num_partitions=1,
                    replication_factor=replicas,
                    replica_assignments={} if replicas == -1 else None,  # aiokafka requires it
                    topic_configs={"cleanup.policy": "compact"},
                )
                response = await admin.create_topics([topic])
                [(_, code, *explanation)] = response.topic_errors
                if code in (0, TopicAlreadyExistsError.errno):
                    return
            raise for_code(code)("the brokers do not create it; create it compacted", *explanation)
        finally:
            await admin.close()
