"""Operations that have the manager rewrite a topic's remote segments while the other operations of their round run."""

from fixtures.polling import eventually
from history.cluster import RECOVERY_S
from history.operations.actions import change_config, restore_retention


async def merge(site, topic, rng):
    if topic == "tiered":
        await change_config(site, topic, rng)
    else:
        await _until_rewritten(site, topic, lambda _: True)


async def compact(site, topic, rng):
    if not topic.startswith("coordinated"):
        await merge(site, topic, rng)
        return
    site.ledger.repeat_keys.add(topic)
    await site.until_progress()
    policy = rng.choice(("compact", "compact,delete"))
    await _until_rewritten(site, topic, lambda each: each["compacted"], f"cleanup.policy={policy}")
    site.ledger.repeat_keys.remove(topic)
    await restore_retention(site, topic)


async def _until_rewritten(site, topic, is_wanted, *configs):
    """Rolls every second until a rewritten segment has records that were not tiered before."""
    tiered_until = (await site.tiered_until())[topic]
    configs += ("segment.ms=1000", "file.delete.delay.ms=10000")
    await site.succeeds("topics", "alter", topic, *(f"--set={each}" for each in configs))

    async def is_rewritten():
        if site.added and await _is_disputed(site):
            return True
        segments = (await site.succeeds("segments", "list", topic)).document["segments"]
        assert any(
            each["generation"]
            and each["state"] == "COPY_SEGMENT_FINISHED"
            and each["end_offset"] >= tiered_until[each["partition"]]
            and is_wanted(each)
            for each in segments
        ), f"{topic} is not rewritten: {(await site.succeeds('why', topic)).out}"
        return True

    await eventually(is_rewritten, timeout_s=2 * RECOVERY_S, interval_s=2)
    await site.succeeds("topics", "alter", topic, "--set", "segment.ms=10000")


async def _is_disputed(site):
    """Whether an added broker's defaults hold up rewrites. The operator corrects them only after the round."""
    findings = (await site.cluster.aquifer("status")).document["findings"]
    return any(finding["code"] == "defaults_disputed" for finding in findings)
