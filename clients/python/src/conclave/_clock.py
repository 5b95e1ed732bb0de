"""The client's time, which a test that patches the program's clocks does not affect."""

import asyncio
import functools
import sys
import time

# From linux/time.h. A Python that was built for an old C library, as some of conda's were, lacks
# the name.
_CLOCK_BOOTTIME = 7

# Monotonic seconds that include a suspend, where such a clock exists. freezegun would find and
# replace a plain alias.
if sys.platform == "linux":
    now = functools.partial(time.clock_gettime, _CLOCK_BOOTTIME)
elif sys.platform == "darwin":
    now = functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)
else:
    now = functools.partial(time.monotonic)

sleep = asyncio.sleep
