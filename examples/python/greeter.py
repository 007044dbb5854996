#!/usr/bin/env python3
"""A bot for `[[hook]]`. It reads one event, and prints its answer; the relay signs it and stores it exactly once."""

import json
import sys

event = json.load(sys.stdin)
tags = [["e", event["id"], "", "root"], ["p", event["pubkey"]]]
tags += [tag for tag in event["tags"] if tag[:1] == ["h"]]  # In a room, answer in that room.
print(json.dumps({"kind": event["kind"], "tags": tags, "content": "Welcome!"}))
