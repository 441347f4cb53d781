import jobs
from redis import Redis
from rq import Queue

queue = Queue(connection=Redis.from_url(jobs.URL))
jobs.produce(lambda number: queue.enqueue(jobs.record, number))
