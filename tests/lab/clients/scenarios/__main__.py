"""`python -m scenarios MODULE` runs a module's scenarios, and prints what each observed as one JSON object.

A scenario is a function whose docstring names it. It uses its library's defaults, and returns a short text.
"""

import asyncio
import inspect
import json
import logging
import os
import sys
from importlib import import_module

logging.disable()
found = {}
for function in list(vars(import_module(f"scenarios.{sys.argv[1]}")).values()):
    if getattr(function, "is_scenario", False):
        try:
            result = function()
            result = asyncio.run(asyncio.wait_for(result, 90)) if inspect.iscoroutine(result) else result
        except Exception as error:
            result = f"failed: {error!r}"
        found[function.__doc__] = str(result)
print(json.dumps(found), flush=True)
os._exit(0)  # some libraries leave threads behind
