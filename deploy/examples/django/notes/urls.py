from django.http import JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.views.decorators.http import require_GET, require_POST

from .models import Note


@require_POST
def create(request):
    note = Note.objects.create(text=request.POST["text"])
    return JsonResponse({"id": note.id, "text": note.text}, status=201)


@require_GET
def show(request, note_id):
    note = get_object_or_404(Note, id=note_id)
    return JsonResponse({"id": note.id, "text": note.text})


urlpatterns = [path("notes", create), path("notes/<int:note_id>", show)]
