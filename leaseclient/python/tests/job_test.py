"""What does a job tell its user, and what does its loss do?"""
import asyncio
import contextlib
import os
import sys
import threading
import types
import unittest

import fencerider
from fencerider.testing import Lease

PATIENCE = 60
os.environ['FENCERIDER_EVENTS_SOCKET'] = ''


class Facts(unittest.TestCase):
    def test_a_job_has_its_token(self) -> None:
        lease = Lease(token=2**63 - 1)
        self.assertEqual([fencerider.Job(lease.headers).token, fencerider.Job(lease.id).token], [2**63 - 1] * 2)
        self.assertEqual(fencerider.Job({**lease.headers, 'x-fencerider-job-token': b'7'}).token, 7)

    def test_a_job_without_a_lease_or_a_number_has_no_token(self) -> None:
        self.assertIsNone(fencerider.Job({'x-fencerider-job-token': '7'}).token)
        for text in '', '-1', 'seven', '9' * 5000:
            self.assertIsNone(fencerider.Job({**Lease().headers, 'x-fencerider-job-token': text}).token)

    def test_the_first_reason_stays(self) -> None:
        lease = Lease()
        with self.assertNoLogs('fencerider'), self.assertRaises(fencerider.LeaseLost) as raised, fencerider.Job(lease.headers) as job:
            self.assertEqual((job.lost, job.reason), (False, None))
            lease.lose('max_lifetime')
            lease.lose('released')
            job.check()
        self.assertEqual((job.lost, job.reason, raised.exception.reason), (True, 'max_lifetime', 'max_lifetime'))

    def test_a_lost_job_does_not_begin(self) -> None:
        lease = Lease()
        lease.lose()
        with self.assertRaises(fencerider.LeaseLost) as raised, fencerider.Job(lease.headers):
            self.fail('the job begins')
        self.assertEqual(raised.exception.reason, 'revoked')


class Current(unittest.TestCase):
    def test_the_innermost_job_applies(self) -> None:
        outer, inner = fencerider.Job(Lease().id), fencerider.Job(Lease().id)
        with outer:
            with inner:
                self.assertIs(fencerider.current(), inner)
            self.assertIs(inner.call(fencerider.current), inner)
            self.assertIs(fencerider.current(), outer)
        self.assertIsNone(fencerider.current().lease)

    def test_a_block_can_end_in_another_thread(self) -> None:
        with contextlib.ExitStack() as stack:
            stack.enter_context(fencerider.Job(Lease().id))
            thread = threading.Thread(target=stack.close)
            thread.start()
            thread.join()
            self.assertIsNone(fencerider.current().lease)


class Callbacks(unittest.TestCase):
    def test_a_callback_frees_a_blocked_job(self) -> None:
        lease, freed = Lease(), threading.Event()
        with fencerider.Job(lease.headers) as job:
            job.on_lost(freed.set)
            lease.lose()
            self.assertTrue(freed.wait(PATIENCE))

    def test_each_callback_runs_once_before_the_job_ends(self) -> None:
        lease = Lease()
        calls: list[str] = []
        with self.assertLogs('fencerider') as logs, fencerider.Job(lease.headers) as job:
            job.on_lost(lambda: 1 / 0)
            job.on_lost(lambda: calls.append('before the loss'))
            with job.on_lost(lambda: calls.append('of an ended block')):
                pass
            lease.lose()
            lease.lose()
            job.on_lost(lambda: calls.append('after the loss'))
        job.on_lost(lambda: calls.append('after the job'))
        self.assertCountEqual(calls, ['before the loss', 'after the loss'])
        self.assertIn('ZeroDivisionError', logs.output[0])

    def test_a_healthy_job_calls_nothing(self) -> None:
        lease, called = Lease(), threading.Event()
        with fencerider.Job(lease.headers) as job:
            job.on_lost(called.set)
        lease.lose()
        self.assertFalse(job.lost or called.is_set())


class Retry(unittest.TestCase):
    def test_only_a_run_that_is_lost_and_fails_marks_its_headers(self) -> None:
        for lost, fails in (True, True), (True, False), (False, True):
            lease = Lease()
            headers = lease.headers
            with contextlib.suppress(OSError), fencerider.Job(headers):
                if lost:
                    lease.lose()
                self.assertEqual(headers, lease.headers)
                if fails:
                    raise OSError
            marks = {'x-fencerider-lease': lease.id, 'x-fencerider-drop-if-lost': True} if lost and fails else {}
            self.assertEqual(headers, {**lease.headers, **marks})

    def test_headers_may_be_read_only(self) -> None:
        lease = Lease()
        lease.lose()
        self.assertRaises(fencerider.LeaseLost, fencerider.Job(types.MappingProxyType(lease.headers)).__enter__)


async def fail_in_a_group() -> None:
    async def fail() -> None:
        raise ValueError

    with contextlib.suppress(Exception):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


@unittest.skipIf(sys.version_info < (3, 11), 'this Python has no TaskGroup')
class TaskGroups(unittest.IsolatedAsyncioTestCase):
    async def test_a_group_has_failed_before_the_job(self) -> None:
        lease = Lease()
        await fail_in_a_group()
        with self.assertRaises(fencerider.LeaseLost):
            async with fencerider.Job(lease.headers), asyncio.TaskGroup() as group:
                group.create_task(asyncio.sleep(PATIENCE))
                lease.lose()

    async def test_a_group_has_failed_in_the_job(self) -> None:
        lease = Lease()
        with self.assertRaises(fencerider.LeaseLost):
            async with fencerider.Job(lease.headers):
                await fail_in_a_group()
                lease.lose()
                await asyncio.sleep(PATIENCE)

    async def test_a_task_of_the_group_checks_the_current_job(self) -> None:
        async def compute() -> None:
            lease.lose()
            fencerider.current().check()

        lease = Lease()
        with self.assertRaises(fencerider.LeaseLost) as raised:
            async with fencerider.Job(lease.headers), asyncio.TaskGroup() as group:
                group.create_task(compute())
        self.assertIsInstance(raised.exception.__cause__, BaseExceptionGroup)
        await asyncio.sleep(0)


class Coroutines(unittest.IsolatedAsyncioTestCase):
    async def test_a_loss_passes_through_awaited_tasks(self) -> None:
        async def work() -> None:
            lease.lose()
            await asyncio.sleep(PATIENCE)

        async def gather() -> None:
            await asyncio.gather(work(), asyncio.sleep(PATIENCE))

        async def wait_for() -> None:
            await asyncio.wait_for(work(), PATIENCE)

        for function in work, gather, wait_for:
            lease = Lease()
            with self.assertRaises(fencerider.LeaseLost):
                async with fencerider.Job(lease.headers):
                    await asyncio.create_task(function())

    async def test_a_cancelled_child_is_no_shutdown(self) -> None:
        lease, child = Lease(), asyncio.create_task(asyncio.sleep(PATIENCE))
        with self.assertRaises(fencerider.LeaseLost):
            async with fencerider.Job(lease.headers):
                child.cancel()
                try:
                    await child
                except asyncio.CancelledError:
                    lease.lose()
                    await asyncio.sleep(PATIENCE)

    @unittest.skipIf(sys.version_info < (3, 11), 'this Python cannot tell a shutdown from a cancelled child')
    async def test_a_loss_does_not_hide_a_shutdown(self) -> None:
        async def work() -> None:
            async with fencerider.Job(lease.headers):
                try:
                    task.cancel()
                    await asyncio.sleep(PATIENCE)
                finally:
                    lease.lose()
                    await asyncio.sleep(PATIENCE)

        lease, task = Lease(), asyncio.create_task(work())
        await asyncio.wait([task])
        self.assertTrue(task.cancelled())


unittest.main()
