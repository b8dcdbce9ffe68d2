"""An external actor of StarIntel as RabbitMQ sees it: it says who it is, takes targets and domains from its queue, publishes
what it finds, and acknowledges when all of it is confirmed. It knows nothing of leases.
"""
import json
import os
import sys

import pika
from pika.adapters.blocking_connection import BlockingChannel

DOCUMENTS, EVENTS, QUEUE = os.environ['ACTOR_DOCUMENTS'], os.environ['ACTOR_EVENTS'], os.environ['ACTOR_QUEUE']


def say(*words: object) -> None:
    print(*words, flush=True)


def publish(exchange: str, key: str, kind: str, body: dict[str, object]) -> None:
    properties = pika.BasicProperties(type=kind, delivery_mode=2, content_type='application/json')
    channel.basic_publish(exchange, key, json.dumps(body).encode(), properties, mandatory=True)


def found(kind: str, number: int, parent: str, actor: str = 'nmap') -> dict[str, object]:
    return {'_id': f'{parent}-{number}', 'dtype': kind, 'extensions': {'star_server': {'parent_id': parent, 'actor': actor}}}


def work(_: BlockingChannel, method: pika.spec.Basic.Deliver, __: pika.BasicProperties, body: bytes) -> None:
    try:
        document = json.loads(body)
        name, kind = document.get('_id') or document['id'], document['dtype']
    except (ValueError, KeyError):
        publish(EVENTS, 'event.malformed-target', 'event', {'dtype': 'event'})
        channel.basic_ack(method.delivery_tag)
        say('malformed')
        return
    try:
        if kind == 'domain':
            publish(DOCUMENTS, 'documents.updated.domain', 'domain', found('domain', 0, name, 'dns'))
        else:
            publish(DOCUMENTS, 'documents.ingest.host', 'host', found('host', 1, name))
            data = document.get('data', document)  # schema 0.10 is flat
            if data.get('capture'):
                publish(DOCUMENTS, 'documents.ingest.web-capture', 'web-capture', {'dtype': 'web-capture', 'extensions': {}})
            if data.get('long'):
                say('half', name)
                sys.stdin.readline()
            publish(DOCUMENTS, 'documents.ingest.host', 'host', found('host', 2, name))
        say('done', name)
    except (pika.exceptions.UnroutableError, pika.exceptions.NackError):
        say('refused', name)
    channel.basic_ack(method.delivery_tag)


channel = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
channel.confirm_delivery()
publish(DOCUMENTS, 'documents.ingest.actor-manifest', 'actor-manifest', {'dtype': 'actor-manifest'})
channel.basic_qos(prefetch_count=5)
channel.basic_consume(QUEUE, work)
say('up', os.getpid())
channel.start_consuming()
