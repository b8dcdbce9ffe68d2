"""Is celery_worker, whose application calls install in the way that WORKER_WAY names. Start it with WORKER_PLAIN."""
import os

WAY = os.environ['WORKER_WAY']
if WAY == 'gevent':
    from gevent import monkey
    monkey.patch_all()

import billiard
import fencerider
from celery import signals

from celery_worker import app, work


def install(**_: object) -> None:
    fencerider.install(app, grace=3600)


if os.environ.get('FORKED_BY_MULTIPROCESSING'):
    billiard.set_start_method('spawn', force=True)
    app.conf.imports = [__name__]
if WAY == 'register_task':
    app.register_task(work)
if WAY.startswith('worker_'):
    getattr(signals, WAY).connect(install)
else:
    install()
