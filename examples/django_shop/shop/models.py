from django.db import models


class Order(models.Model):
    email = models.EmailField()
    task_ids = models.JSONField(default=list)
