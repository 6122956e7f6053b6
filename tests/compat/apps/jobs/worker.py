"""Usage: python -m jobs.worker NAME. Runs each job once. Any database error ends the process."""

import sys
import time

import django
from django.db import transaction

django.setup()
from .models import Job, Run  # noqa: E402

while True:
    with transaction.atomic():
        if job := Job.objects.filter(runs=0).first():
            Run.objects.create(job=job, worker=sys.argv[1])
            job.runs += 1
            job.save()
    time.sleep(0.05)
