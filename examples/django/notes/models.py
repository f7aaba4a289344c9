from django.db import models


class Note(models.Model):
    id = models.BigAutoField(primary_key=True)
    text = models.CharField(max_length=200)
    # Null until the worker has processed the note.
    words = models.IntegerField(null=True, db_index=True)
