from pathlib import Path

from django.http import HttpResponse, JsonResponse
from django.urls import path

from .models import Order, queue


def create(request, number):
    Order.objects.create(id=number, upload=request.FILES["upload"])
    queue.rpush("orders", number)
    return HttpResponse()


def processed(request):
    return JsonResponse([order.id for order in Order.objects.filter(processed=True)], safe=False)


def version(request):
    return HttpResponse(Path("/app/version").read_text())


urlpatterns = [
    path("orders/<int:number>", create),
    path("processed", processed),
    path("version", version),
]
