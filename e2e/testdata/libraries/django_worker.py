"""The application around the manual's task for Django. The test puts that task into recipe.py."""
import os
import pathlib
from urllib.parse import urlsplit

import django
import fencerider
from celery import Celery
from django.conf import settings
from django.db import connection, models, transaction
from kombu import Exchange, Queue

DATABASE = urlsplit(os.environ['DATABASE_URL'])
settings.configure(DATABASES={'default': {
    'ENGINE': 'django.db.backends.postgresql',
    'HOST': DATABASE.hostname, 'PORT': DATABASE.port, 'USER': DATABASE.username, 'NAME': DATABASE.path[1:],
}})
django.setup()
app = Celery('shop', broker=os.environ['AMQP_URL'])
QUEUE = os.environ['WORKER_QUEUE']
# task_acks_late is left out, because the recipe must not depend on it.
app.conf.update(task_queues=[Queue(QUEUE, Exchange(''), QUEUE, no_declare=True)], task_default_queue=QUEUE)
app.conf.update(task_reject_on_worker_lost=True, worker_enable_remote_control=False)
fencerider.install(app, grace=3600)


class Order(models.Model):  # type: ignore[misc]
    id = models.TextField(primary_key=True)
    token = models.BigIntegerField(default=0)
    packed = models.IntegerField(default=0)

    class Meta:
        app_label, db_table = 'shop', 'orders'

    def pack(self) -> None:
        """The statement takes an hour if the file `slow` exists."""
        slow = pathlib.Path('slow')
        seconds = 3600 if slow.exists() else 0
        slow.unlink(missing_ok=True)
        try:
            connection.cursor().execute('UPDATE orders SET packed = packed + 1 FROM pg_sleep(%s) WHERE id = %s', (seconds, self.id))
        finally:
            print(f'the statement of {seconds} s has ended')


exec(pathlib.Path('recipe.py').read_text(), {
    '__name__': 'shop', 'app': app, 'fencerider': fencerider, 'connection': connection, 'transaction': transaction, 'Order': Order,
})
