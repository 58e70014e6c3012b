"""Makes kombu know the URL schemes `tercet` and `tercets`.

kombu has no entry point for transports. It does load the entry points of serializers when it is imported, so the
package names this module as one.
"""

from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES.update(dict.fromkeys(["tercet", "tercets"], "tercet.celery:Transport"))

# An encoder, a decoder and a content type. Without the first two, nothing can be serialized with it.
NO_SERIALIZER = None, None, "application/x-tercet-none"
