"""What does require_token do without a token? A thread plays the sidecar's event socket."""
import concurrent.futures
import json
import os
import socket
import tempfile
import threading
import unittest
from unittest import mock

import celery
import fencerider
from celery.exceptions import Reject
from celery.worker import state
from fencerider.celery import require_token
from fencerider.testing import Lease

app = celery.Celery(broker='memory://')
fencerider.install(app)


@app.task
def token() -> int | None:
    return require_token()


class InUnitTests(unittest.TestCase):
    def test_no_token_is_needed(self) -> None:
        self.assertEqual([token(), token.run(), token.apply().get()], [None] * 3)

    def test_a_fake_lease_supplies_the_token(self) -> None:
        with fencerider.Job(Lease(token=7).headers):
            self.assertEqual([token(), token.apply().get()], [7, 7])


class InAWorker(unittest.TestCase):
    def setUp(self) -> None:
        self.request = mock.Mock()
        state.active_requests.add(self.request)
        self.addCleanup(state.active_requests.clear)
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        os.environ['FENCERIDER_EVENTS_SOCKET'] = folder.name + '/events.sock'

    def serve(self, *snapshots: dict[str, str]) -> None:
        server = socket.create_server(os.environ['FENCERIDER_EVENTS_SOCKET'], family=socket.AF_UNIX)

        def answer() -> None:
            with server:
                for snapshot in snapshots:
                    with server.accept()[0] as client:
                        client.sendall(json.dumps(snapshot).encode() + b'\n')

        threading.Thread(target=answer, daemon=True).start()

    def requeues(self) -> object:
        with self.assertRaises(Reject) as raised, concurrent.futures.ThreadPoolExecutor() as pool:
            pool.submit(token).result()
        return raised.exception.requeue

    def test_the_current_mode_decides(self) -> None:
        self.serve({'mode': 'observe'}, {'mode': 'enforce'})
        self.assertIsNone(token())
        self.assertFalse(self.requeues())

    @mock.patch('fencerider.celery.MODE_WAIT', 0.1)
    def test_the_task_is_kept_if_the_mode_is_unknown(self) -> None:
        self.assertTrue(self.requeues())
        self.serve({})
        self.assertTrue(self.requeues())
        del os.environ['FENCERIDER_EVENTS_SOCKET']
        self.assertTrue(self.requeues())


unittest.main()
