"""Copies each order's upload. An order leaves the queue only after it has been processed."""

import shutil
import time

import django

django.setup()

from .models import Order, queue

while True:
    number = queue.lindex("orders", 0)
    if number is None:
        time.sleep(0.2)
        continue

    order = Order.objects.get(id=int(number))
    shutil.copy(order.upload.path, order.upload.path + ".copy")
    order.processed = True
    order.save()
    queue.lrem("orders", 1, number)
