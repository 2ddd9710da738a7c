"""A broker with the plugin. It follows the controller, and starts whatever work is due."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

from simulation.kafka.stand_in.calls import DELETED, DELETING, FAILURES, Calls
from simulation.kafka.stand_in.leader import Leader
from simulation.kafka.stand_in.reporter import Reporter
from simulation.kafka.stand_in.watch import View, Watch

_TICK_S = 0.5
_RETRY_S = 4


class Broker:
    """A broker's process. Each deletion of an object takes `deletion_s` longer, so that a few
    segments stand for many.
    """

    def __init__(self, controller, broker_id, *, metadata, storage, deletion_s=0):
        self.controller, self.id = controller, broker_id
        self._calls = Calls(controller, broker_id, metadata, storage)
        self._watch, self._reporter = Watch(self._calls), Reporter(self, self._calls)
        self.views, self.leaders = self._watch.views, {}
        self.deletions = controller.files[broker_id].deletions
        self._pause, self._tasks = partial(asyncio.sleep, deletion_s), {}

    @asynccontextmanager
    async def running(self):
        self.controller.register(self)
        try:
            async with asyncio.TaskGroup() as self._group:
                for loop in (self._run, self._watch.run, self._reporter.run):
                    self._start(loop)
                yield self
                for task in self._tasks.values():
                    task.cancel()
            await self._reporter.report_stop()
        finally:
            self.controller.fence(self.id)
            await self._calls.close()

    def is_settled(self, partition):
        """Whether it has done and reported all that is due for a partition."""
        leader, log = self.leaders.get(partition), self._reporter.led.get(partition)
        if not (self._is_assigned(partition) and partition.leader == self.id):
            return not log
        if not (leader and log and leader.view.is_ready):
            return False
        is_reported = (log.leader_epoch, log.log_start_offset) == (partition.epoch, partition.start)
        return is_reported and not (leader.uncopied() or leader.expired()[0])

    async def _run(self):
        while True:
            self._tasks = {key: task for key, task in self._tasks.items() if not task.done()}
            self._give_up()
            for partition in self.controller.partitions:
                if partition.topic.is_tiered:
                    self._tier(partition)
                elif partition.leader == self.id:
                    partition.apply_retention(0)
            for partition in self.deletions:
                self._start(self._delete, partition)
            await asyncio.sleep(_TICK_S)

    def _is_assigned(self, partition):
        topic = partition.topic
        return topic.is_tiered and self.controller.topics.get(topic.name) is topic

    def _give_up(self):
        for partition in [each for each in self.views if not self._is_assigned(each)]:
            del self.views[partition]
            self._reporter.changed()
        for partition, leader in list(self.leaders.items()):
            if partition not in self.views or partition.epoch != leader.epoch:
                del self.leaders[partition]
                self._reporter.changed()
                for work in (leader.copy, leader.expire):
                    if task := self._tasks.get((work,)):
                        task.cancel()

    def _tier(self, partition):
        changed = self._reporter.changed
        if partition not in self.views:
            self.views[partition] = View(partition)
            changed()
        if partition.leader != self.id:
            return
        if partition not in self.leaders:
            self.leaders[partition] = Leader(
                self._calls, self.views[partition], changed, self._pause
            )
            changed()
        leader = self.leaders[partition]
        if leader.view.is_ready:
            partition.apply_retention(leader.view.copied_end())
            if leader.uncopied():
                self._start(leader.copy)
            if leader.expired()[0]:
                self._start(leader.expire)

    def _start(self, work, *arguments):
        """Starts some work unless it is running, or has just failed."""

        async def attempt():
            try:
                await work(*arguments)
            except FAILURES:
                await asyncio.sleep(_RETRY_S)

        if (work, *arguments) not in self._tasks:
            self._tasks[work, *arguments] = self._group.create_task(attempt())

    async def _delete(self, partition):
        """Deletes a partition's remote data: it marks all segments, and then deletes their objects.

        Tiering it again ends that.
        """
        calls, wish = self._calls, self.deletions.get(partition)

        def is_wanted():
            return wish and self.deletions.get(partition) is wish

        while (segments := await calls.list(partition)) and is_wanted():
            if unmarked := [each for each in segments[::-1] if each.state != DELETING]:
                await calls.update_all(unmarked, DELETING, *wish)
                continue
            deleted = []
            for segment in segments:
                await self._pause()
                if is_wanted():
                    await calls.delete(segment)
                    deleted.append(segment)
            await calls.update_all(deleted, DELETED, wish.reason)
        if is_wanted():
            del self.deletions[partition]
