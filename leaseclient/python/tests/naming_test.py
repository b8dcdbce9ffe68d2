"""Which requests does the library name, and which cancellation does a block report?"""
import asyncio
import contextvars
import os
import sys
import threading
import unittest
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

import fencerider


class Echo(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(' '.join(self.headers.get_all('Fencerider-Lease', [])).encode())


def serve() -> str:
    server = HTTPServer(('127.0.0.1', 0), Echo)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f'http://127.0.0.1:{server.server_port}'


COUCH, OTHER = serve(), serve()
os.environ.update(COUCHDB_URL=COUCH, FENCERIDER_EVENTS_SOCKET='', no_proxy='*')
A, B = fencerider.Job({'x-fencerider-job-lease': b'a'}), fencerider.Job('b')


def named(url: str = COUCH, **headers: str) -> str:
    with urllib.request.urlopen(urllib.request.Request(url, headers=headers)) as answer:
        return str(answer.read().decode())


class Naming(unittest.TestCase):
    def test_only_couchdb_and_only_during_the_call(self) -> None:
        self.assertEqual([A.call(named), A.call(named, OTHER), named()], ['a', '', ''])

    def test_the_callers_header_stays_alone(self) -> None:
        self.assertEqual(A.call(named, **B.http), 'b')

    def test_the_inner_job_applies(self) -> None:
        self.assertEqual(A.call(lambda: [B.call(named), fencerider.Job(None).call(named), named()]), ['b', '', 'a'])

    def test_a_thread_inherits_nothing(self) -> None:
        self.assertEqual(A.call(lambda: asyncio.run(asyncio.to_thread(named))), '')

    def test_a_left_context_gets_no_lease(self) -> None:
        self.assertEqual(B.call(A.call(contextvars.copy_context).run, named), '')

    def test_a_forked_process_inherits_nothing(self) -> None:
        child = A.call(lambda: os.fork() or os._exit(len(fencerider.current().http)))
        self.assertEqual(os.waitpid(child, 0)[1], 0)

    def test_a_wrong_argument_is_named(self) -> None:
        self.assertRaisesRegex(TypeError, 'headers of a message.*not int', fencerider.Job, 7)


class Cancelling(unittest.IsolatedAsyncioTestCase):
    async def test_a_loss_at_the_end_does_not_hit_later_code(self) -> None:
        async with fencerider.Job('a') as job:
            job._attempt.mark_stale('revoked')
        await asyncio.sleep(0)
        self.assertRaises(fencerider.LeaseLost, job.check)

    @unittest.skipIf(sys.version_info < (3, 11), 'this Python merges two cancellations of one turn')
    async def test_another_cancellation_is_kept(self) -> None:
        async def work() -> None:
            async with fencerider.Job('a') as job:
                job._attempt.mark_stale('revoked')
                asyncio.get_running_loop().call_soon(task.cancel)
                await asyncio.sleep(3600)

        task = asyncio.create_task(work())
        await asyncio.wait([task])
        self.assertTrue(task.cancelled())


unittest.main()
