from django.db import models
from django.db.backends.signals import connection_created
from django.dispatch import receiver


class Note(models.Model):
    text = models.TextField()

    class Meta:
        db_table = "notes"


@receiver(connection_created)
def use_wal(connection, **_):
    with connection.cursor() as cursor:
        cursor.execute("PRAGMA journal_mode = WAL")
