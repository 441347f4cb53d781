"""Checks redis-py's lock and the rate limiters of `limits`."""

import limits
from jobs import URL
from redis import Redis

first, second = (Redis.from_url(URL).lock("lock", timeout=600) for _ in range(2))
with first:
    assert not second.acquire(blocking=False)
    assert first.extend(600) and first.reacquire()
assert second.acquire(blocking=False)

storage, limit = limits.storage.storage_from_string(URL), limits.parse("3/year")
for name, strategy in limits.strategies.STRATEGIES.items():
    limiter = strategy(storage)
    assert [limiter.hit(limit, name) for _ in range(4)] == [True, True, True, False], name
    assert limiter.get_window_stats(limit, name).remaining == 0, name
