"""The import path of `messaging.held_messages` up to release 0.4."""

import sys

from messaging import held_messages

sys.modules[__name__] = held_messages
