import jobs
from celery import Celery

app = Celery(broker=jobs.URL, backend=jobs.URL)
record = app.task(jobs.record)

if __name__ == "__main__":
    jobs.produce(record.delay)
