from django.db import models
from redis import Redis

queue = Redis("redis", socket_timeout=5)


class Order(models.Model):
    id = models.IntegerField(primary_key=True)
    upload = models.FileField()
    processed = models.BooleanField(default=False)
