"""`aquifer status` names the brokers that its audit cannot ask."""

from aquifer_admin.health.processes import BrokerState, unaudited_findings


def broker(broker_id, address, *, alive=True):
    unknown = dict.fromkeys(("rack", "kafka_address", "log_service_state", "error"))
    return BrokerState(
        broker_id=broker_id,
        alive=alive,
        stateless=False,
        kafka_reachable=alive,
        log_service_address=address,
        **unknown,
    )


def test_running_brokers_without_a_log_service_are_named():
    audited, down = broker(1, "a:1"), broker(2, None, alive=False)
    [finding] = unaudited_findings([audited, down, broker(3, None), broker(4, None)])
    assert (finding.code, finding.cause.endswith(": 3, 4")) == ("check_skipped", True)
    assert list(unaudited_findings([audited, down])) == []
