import dramatiq
import jobs
from dramatiq.brokers.redis import RedisBroker

dramatiq.set_broker(RedisBroker(url=jobs.URL))
record = dramatiq.actor(jobs.record)

if __name__ == "__main__":
    jobs.produce(record.send)
