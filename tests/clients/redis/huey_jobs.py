import jobs
from huey import RedisHuey

huey = RedisHuey(url=jobs.URL)
record = huey.task()(jobs.record)

if __name__ == "__main__":
    # Huey needs a script only for its schedule.
    jobs.produce(lambda number: record.schedule((number,), delay=1))
