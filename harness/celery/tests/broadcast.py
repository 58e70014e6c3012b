"""Makes a worker that includes this module consume a broadcast queue too."""

from celery.signals import celeryd_after_setup
from kombu.common import Broadcast


@celeryd_after_setup.connect
def consume_broadcasts(instance, **_):
    instance.app.amqp.queues.select_add(Broadcast("everyone"))
