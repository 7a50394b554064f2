"""An instance that elects with redis-py's Lock. It stops when its input ends. Arguments: URL, key, ttl (ms)."""

import os
import select
import sys

import redis


def write(line: str) -> None:
    os.write(sys.stdout.fileno(), f"\r{line}\n".encode())


def stops_within(seconds: float) -> bool:
    return bool(select.select([sys.stdin], [], [], seconds)[0])


url, key, ttl_ms = sys.argv[1:]
lock = redis.Redis.from_url(url, socket_timeout=30).lock(key, timeout=int(ttl_ms) / 1000)
write(f"ready {os.getpid()}")

while not lock.acquire(blocking=False):
    if stops_within(0.05):
        sys.exit()

while not stops_within(0.01):
    # This fails if anybody has touched the lock.
    lock.reacquire()
    write(f"{os.getpid()} 1")
lock.release()
