"""Django's sessions, with the users of django.contrib.auth."""

import os

import httpx
import page
from django.conf import settings
from django.contrib import auth
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, JsonResponse
from django.urls import path
from harness import Site, hold, serve

settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": f"{os.environ['PAGE_DIR']}/users",
        }
    },
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=os.environ["STORAGE_SECRET"],
    **{name: value for name, value in vars(page).items() if name.isupper()},
)


def log_in(request):
    user, _ = auth.get_user_model().objects.get_or_create(username=request.headers["x-user"])
    hold(str(user.pk))
    auth.login(request, user)
    return HttpResponse()


def me(request):
    return JsonResponse({"user": str(request.user.pk) if request.user.is_authenticated else None})


urlpatterns = [path("login", log_in), path("me", me)]
app = get_wsgi_application()
call_command("migrate", verbosity=0)
serve(Site(httpx.WSGITransport(app)))
