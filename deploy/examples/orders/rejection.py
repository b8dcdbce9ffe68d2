"""Ends a job whose write the sidecar has refused."""
from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pika.adapters.blocking_connection import BlockingChannel
    from pika.spec import Basic, BasicProperties


def may_reject(headers: Mapping[str, object] | None) -> bool:
    """Allows five rejections, since a dead-letter exchange for retries would bring a refused job back for ever."""
    deaths = (headers or {}).get('x-death')
    return not isinstance(deaths, list) or sum(int(d['count']) for d in deaths if d['reason'] == 'rejected') < 5


def reject(channel: BlockingChannel, method: Basic.Deliver, properties: BasicProperties) -> None:
    """Makes a refused job a dead letter. If a second run can succeed, the sidecar runs the job again instead."""
    if may_reject(properties.headers):
        channel.basic_reject(method.delivery_tag, requeue=False)
    else:
        channel.basic_ack(method.delivery_tag)
