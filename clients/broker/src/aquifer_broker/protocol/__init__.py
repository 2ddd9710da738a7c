"""Kafka protocol over sockets: framing, connection state, version table, dispatch."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "acceptor": "aquifer_broker.protocol.listener.acceptor",
        "admission": "aquifer_broker.protocol.listener.admission",
        "key_stores": "aquifer_broker.protocol.listener.key_stores",
        "server": "aquifer_broker.protocol.listener.server",
        "tls": "aquifer_broker.protocol.listener.tls",
    },
)
