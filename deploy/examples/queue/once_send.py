"""Sends jobs for one key to once_worker.py, one job per message ID.

    python3 once_send.py KEY ID...
"""
import json
import os
import sys

import pika

QUEUE = os.environ.get('WORKER_QUEUE', 'jobs')

if len(sys.argv) < 3:
    sys.exit(__doc__)
with pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    for job_id in sys.argv[2:]:
        properties = pika.BasicProperties(message_id=job_id, delivery_mode=2)
        channel.basic_publish('', QUEUE, json.dumps({'target_id': sys.argv[1]}), properties, mandatory=True)
