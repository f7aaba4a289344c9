import time

from django.core.management import BaseCommand
from django.db import transaction

from notes.models import Note


class Command(BaseCommand):
    help = "Counts the words of new notes."

    def handle(self, **options):
        # If the database fails, the worker exits, and Shoal starts a new one.
        while True:
            if not self.process_next():
                time.sleep(1)

    @transaction.atomic
    def process_next(self):
        # Other workers skip the locked row. If this worker stops, one of them takes the note.
        note = Note.objects.filter(words=None).select_for_update(skip_locked=True).first()
        if note is None:
            return False

        note.words = len(note.text.split())
        note.save()
        self.stdout.write(f"processed note {note.id}")
        return True
