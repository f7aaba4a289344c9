"""Copies each order's upload. An order leaves the queue only after it has been processed."""

import shutil
import time

import django
import django.db
import redis

django.setup()

from .models import Order, queue


def process_next():
    number = queue.lindex("orders", 0)
    if number is None:
        time.sleep(0.2)
        return

    order = Order.objects.get(id=int(number))
    shutil.copy(order.upload.path, order.upload.path + ".copy")
    order.processed = True
    order.save()
    queue.lrem("orders", 1, number)


while True:
    try:
        process_next()
    except (django.db.Error, redis.RedisError) as error:
        print("failed to process an order:", error, flush=True)
        django.db.connection.close()
        time.sleep(1)
