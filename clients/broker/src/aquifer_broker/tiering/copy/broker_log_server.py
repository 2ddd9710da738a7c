"""The gRPC server of a broker."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated

from aquifer.broker.v1.broker_log_service_pb2_grpc import add_BrokerLogServiceServicer_to_server
from aquifer_client.process.identity_guard import IdentityGuard
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.server.lifecycle import GrpcServer

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.suite_tls import server_settings
from aquifer_broker.tiering.copy.broker_log_servicer import BrokerLogServicer


@dataclass(frozen=True, slots=True, kw_only=True)
class _Settings:
    listener: Annotated[str, "aquifer.broker.log.service.listener"]
    advertised: Annotated[str | None, "aquifer.broker.log.service.advertised"]


class BrokerLogServer(GrpcServer):
    """Serves BrokerLogService, and the health that probes check."""

    def __init__(
        self, config: BrokerConfig, servicer: BrokerLogServicer, is_ready: Callable[[], bool]
    ) -> None:
        self._addresses = config.read(_Settings)
        super().__init__(
            server_settings(config.values, self._addresses.listener),
            name="broker log",
            is_process_ready=is_ready,
            guard=IdentityGuard("broker", ClusterIdentity.current() or ClusterIdentity()),
        )
        self.add(add_BrokerLogServiceServicer_to_server, servicer)

    @property
    def advertised(self) -> str:
        """`host:port` as others reach it, once it has started."""
        host = self._addresses.listener.rpartition(":")[0]
        return self._addresses.advertised or f"{host}:{self.port}"
