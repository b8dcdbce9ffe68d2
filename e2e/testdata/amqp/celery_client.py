# usage: celery_client.py URL QUEUE. Starts a Celery worker with this file, sends tasks to it, and prints
# their results and errors.
import os
import subprocess
import sys

from amqp.exceptions import AccessRefused
from celery import Celery
from kombu.message import Message


def make(url, queue, **options):
    app = Celery('tasks', broker=url, backend='rpc://')
    app.conf.update(
        task_default_queue=queue, task_acks_late=True, worker_prefetch_multiplier=1,
        worker_enable_remote_control=False, broker_transport_options=options,
    )
    return app


def code(text):
    return text.split(' - ')[1].split(':')[0]


def report_acks() -> None:
    """Prints a line after each acknowledgement. Celery sends it after the result, and drops it at a shutdown."""
    ack = Message.ack

    def ack_and_report(message: Message, multiple: bool = False) -> None:
        ack(message, multiple)
        print('acknowledged', file=sys.__stdout__, flush=True)

    Message.ack = ack_and_report


if __name__ != '__main__':
    report_acks()
    app = make(os.environ['CELERY_URL'], os.environ['CELERY_QUEUE'])
else:
    url, queue = sys.argv[1:]
    app = make(url, queue)


@app.task(name='greet', bind=True)
def greet(self, name):
    # A task's headers also have the stamp.
    return 'hello %s, token %s' % (name, self.request.get('x-fence-fencing-token'))


def main():
    sure = make(url, queue, confirm_publish=True)
    here = os.path.dirname(os.path.abspath(__file__))
    worker = subprocess.Popen(
        [sys.executable, '-m', 'celery', '--quiet', '-A', 'celery_client', 'worker', '-P', 'solo', '--without-gossip', '--without-mingle', '--without-heartbeat'],
        cwd=here, env=dict(os.environ, CELERY_URL=url, CELERY_QUEUE=queue, PYTHONDONTWRITEBYTECODE='1'),
        stdout=subprocess.PIPE, text=True,
    )
    try:
        print('confirmed=' + sure.send_task('greet', ['sure']).get(timeout=30))
        print('sent=' + app.send_task('greet', ['loose']).get(timeout=30))
        for _ in range(2):
            assert worker.stdout.readline() == 'acknowledged\n'
    finally:
        worker.terminate()
        worker.wait()

    print('ready', flush=True)
    sys.stdin.readline()

    try:
        sure.send_task('greet', ['refused'])
    except AccessRefused as err:
        print('refused=AccessRefused', err.reply_code, code(err.reply_text))
    try:
        # A publish does not wait for the broker, so the next one on the connection fails.
        with app.producer_or_acquire() as producer:
            app.send_task('greet', ['dropped'], producer=producer)
            producer.connection.drain_events(timeout=10)
    except AccessRefused as err:
        print('dropped=AccessRefused', err.reply_code, code(err.reply_text))


if __name__ == '__main__':
    main()
