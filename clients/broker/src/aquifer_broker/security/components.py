"""The parts of listener security, and their life cycle."""

from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
from aquifer_core.cluster_metadata.access import CLUSTER_NAME, AccessStore, Operation, ResourceType
from aquifer_core.health.findings import Finding
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.jaas import TRUST_OPTIONS
from aquifer_broker.config.keys.oauth_keys import OAUTHBEARER
from aquifer_broker.config.oauth import is_login_key
from aquifer_broker.config.principals import subject_of
from aquifer_broker.peers.client import SendRequest
from aquifer_broker.protocol.client import ANONYMOUS, Client
from aquifer_broker.protocol.listener.tls import ListenerTls
from aquifer_broker.security.authentication import Authenticator
from aquifer_broker.security.cache import AccessCache
from aquifer_broker.security.user_comparison import UserComparison
from aquifer_broker.security.users import StaticUsers

if TYPE_CHECKING:
    from aquifer_broker.security.oauth.components import OAuth

logger = structlog.get_logger(__name__)

_RELOAD_S: Final = 5.0


class Security:
    """TLS files, users and ACLs of a broker; `tls` and `users` are by listener name."""

    def __init__(self, config: BrokerConfig) -> None:
        """Reads the configured files. Raises `InvalidConfigurationError` if one is unusable."""
        self._broker = config
        self.config = security = config.security
        listeners = security.listeners.values()
        self.tls = {
            listener.name: ListenerTls(listener.values.get)
            for listener in listeners
            if listener.has_tls
        }
        self.users = {
            listener.name: StaticUsers(
                listener, security.mechanism if listener is security.inter_broker else None
            )
            for listener in listeners
            if listener.jaas
        }
        self.comparison = UserComparison(self.users)
        self.cache = AccessCache(
            config.lasting_dirs, allow_by_default=config.allow_everyone_if_no_acl
        )
        self.oauth: OAuth | None = None
        with_oauth = {listener.name: listener.oauth for listener in listeners if listener.oauth}
        if with_oauth:
            from aquifer_broker.security.oauth import components  # noqa: PLC0415

            self.oauth = components.OAuth(with_oauth)
        self.authenticator = Authenticator(security, self.users, self.cache, self.oauth)

    async def start(self, starting: AsyncExitStack, store: AccessStore, view: ClusterView) -> None:
        """Loads the ACLs and keeps everything current until `starting` closes."""
        self.cache.store = store
        if self.config.enabled:
            await self.cache.load()
            await starting.enter_async_context(
                SupervisedLoop(
                    "access control",
                    partial(self.cache.follow, view),
                    interval_s=0.02,
                    backoff_max_s=1.0,
                )
            )
        if self.tls or self.users:
            await starting.enter_async_context(
                SupervisedLoop("TLS files of listeners", self._reload, interval_s=_RELOAD_S)
            )
        if self.oauth:
            await self.oauth.start(starting)
        self._warn_of_misconfiguration()
        self._warn_of_unused_oauth_settings()

    async def findings(self, broker: str) -> list[Finding]:
        """The problems that keep clients from signing in. `broker` is the name under which they are reported."""
        return await self.oauth.findings(broker) if self.oauth else []

    def is_unrestricted(self, client: Client) -> bool:
        """Whether a client needs no ACLs."""
        return not self.config.authorizes or client.principal in self.config.super_users

    def may_act_as_broker(self, client: Client) -> bool:
        """Whether a client has ClusterAction on the cluster."""
        return self.is_unrestricted(client) or self.cache.index.allows(
            client.principal or "",
            client.host,
            Operation.CLUSTER_ACTION,
            ResourceType.CLUSTER,
            CLUSTER_NAME,
        )

    async def log_in(self, request: SendRequest) -> int:
        """Authenticates a connection to another broker, if the inter-broker listener uses SASL.

        Returns the session's lifetime in ms, or 0 if it is unlimited.
        """
        if self.config.mechanism is None:
            return 0
        from aquifer_broker.security.mechanisms import log_in  # noqa: PLC0415

        return await log_in(
            request, self.config.mechanism, *self.users[self.config.inter_broker.name].login
        )

    async def _reload(self) -> None:
        for tls in self.tls.values():
            await tls.look()
        for users in self.users.values():
            await users.reload()

    def _own_principal(self) -> str | None:
        """Returns the principal that other brokers see for this broker; None if no rule maps it."""
        listener = self.config.inter_broker
        if listener.jaas:
            return f"User:{self.users[listener.name].login[0]}"
        if listener.has_tls and listener.client_auth != "none":
            return listener.mapper.principal(subject_of(self.tls[listener.name].certificate))
        return ANONYMOUS

    def _warn_of_unused_oauth_settings(self) -> None:
        """Logs the OAuth settings that have no effect.

        A broker only validates tokens, so the *login* settings, which obtain a token, never have an
        effect. If no listener has OAUTHBEARER, no other setting of that mechanism has one either.
        """
        # `users` is empty if there is no SASL listener. `_warn_of_misconfiguration` then logs the
        # broker-wide SASL keys, so only those with a "listener." prefix are considered here.
        given = [
            key for key in self._broker.properties if self.users or key.startswith("listener.")
        ]
        unused = list(filter(is_login_key, given))
        if self.oauth:
            needs = "a token of the broker's own, which it never uses"
            # Of the JAAS options, only those that say which CAs to trust are used.
            unused += [
                f"{option} of listener.name.{name.lower()}.oauthbearer.sasl.jaas.config"
                for name, listener in self.config.listeners.items()
                for option in listener.jaas.get(OAUTHBEARER, ())
                if option not in TRUST_OPTIONS
            ]
        else:
            needs = f"a listener with {OAUTHBEARER}"
            unused += [key for key in given if "oauthbearer." in key and key not in unused]
        if unused:
            logger.warning("key_without_effect", key=", ".join(unused), needs=needs)

    def _warn_of_misconfiguration(self) -> None:
        """Logs security settings that have no effect, and warns if this broker is not a super user."""
        config = self.config
        for address in self._broker.listeners:
            listener = config.listeners[address.name]
            key = f"listener.name.{address.name.lower()}.ssl.client.auth"
            # The listener differs from the broker-wide ssl.client.auth without overriding it, so
            # the broker-wide setting does not apply to it.
            if listener.client_auth != config.client_auth and key not in self._broker.properties:
                logger.warning(
                    "key_without_effect",
                    key="ssl.client.auth",
                    listener=address.name,
                    set_instead=key,
                )
        # Key prefixes, what those keys need in order to have an effect, and whether it is there.
        prerequisites = [
            (("super.users", "allow.everyone."), "authorizer.class.name", bool(config.authorizes)),
            (("sasl.", "aquifer.sasl."), "a SASL listener", bool(self.users)),
            (("ssl.", "aquifer.ssl."), "a TLS listener", bool(self.tls)),
        ]
        for prefixes, needs, is_present in prerequisites:
            if is_present:
                continue
            keys = [key for key in self._broker.properties if key.startswith(prefixes)]
            if keys:
                logger.warning("key_without_effect", key=", ".join(keys), needs=needs)
        if config.authorizes and (principal := self._own_principal()) not in config.super_users:
            remedy = "add it to super.users; otherwise replication depends on a ClusterAction ACL"
            if principal == ANONYMOUS:
                # As a super user, that principal would let every client without a login past all ACLs.
                remedy = "replication needs a listener on which brokers sign in; name it in inter.broker.listener.name"
            logger.warning("broker_is_not_super_user", principal=principal, remedy=remedy)
