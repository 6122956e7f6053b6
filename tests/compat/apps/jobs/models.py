from django.db import models


class Job(models.Model):
    name = models.CharField(max_length=40)
    runs = models.IntegerField(default=0, editable=False, db_index=True)


class Run(models.Model):
    job = models.ForeignKey(Job, on_delete=models.CASCADE)
    worker = models.CharField(max_length=40)
