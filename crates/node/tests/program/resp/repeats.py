"""Counts beside a read that fails, with the default retries of redis-py. Prints both counters."""

import sys

import redis

client = redis.Redis(port=int(sys.argv[1]))
for counter, is_transaction in [("a", True), ("b", False)]:
    try:
        client.pipeline(transaction=is_transaction).incr(counter).get("missing").execute()
        sys.exit("the read has not failed")
    except redis.ResponseError:
        print(int(client.get(counter)))
