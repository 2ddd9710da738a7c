"""Authentication and authorization on the Kafka listeners."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "access": "aquifer_broker.handlers.authorization.access",
        "acls": "aquifer_core.cluster_metadata.acl_index",
        "authorization": "aquifer_broker.handlers.authorization.guard",
        "operations": "aquifer_broker.handlers.authorization.operations",
        "principals": "aquifer_broker.config.principals",
        "produce_grants": "aquifer_broker.handlers.authorization.produce_grants",
        "rules.cluster": "aquifer_broker.handlers.authorization.rules.cluster",
        "rules.groups": "aquifer_broker.handlers.authorization.rules.groups",
        "rules.parts": "aquifer_broker.handlers.authorization.rules.parts",
        "rules.table": "aquifer_broker.handlers.authorization.rules.table",
        "rules.topics": "aquifer_broker.handlers.authorization.rules.topics",
        "rules.transactions": "aquifer_broker.handlers.authorization.rules.transactions",
    },
)
