from django.contrib import admin
from django.urls import path

from .models import Job

admin.site.register(Job, list_display=["name"], search_fields=["=name"])
urlpatterns = [path("admin/", admin.site.urls)]
