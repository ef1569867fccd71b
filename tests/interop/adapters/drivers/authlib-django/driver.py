"""Authlib's server for Django."""

from importlib import import_module

import httpx
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from harness import Provider, hold, serve
from page_settings import AUTHLIB_OAUTH2_PROVIDER

settings.configure(
    ALLOWED_HOSTS=["*"], AUTHLIB_OAUTH2_PROVIDER=AUTHLIB_OAUTH2_PROVIDER, ROOT_URLCONF="page"
)
page = import_module("page")


def sign_in(request):
    name = hold(request.headers["x-user"])
    return page.users.setdefault(name, page.User(name))


page.sign_in = sign_in
serve(Provider(httpx.WSGITransport(get_wsgi_application())))
