from django.urls import path
from django.views.generic import CreateView

from .models import Note


class Notes(CreateView):
    model = Note
    fields = ["text"]
    template_name = "index.html"
    success_url = "/"

    def get_context_data(self, **context):
        return super().get_context_data(notes=Note.objects.order_by("-id")[:20], **context)


urlpatterns = [path("", Notes.as_view())]
