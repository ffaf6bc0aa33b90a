"""Django with sessions in its cache. The argument is the backend of the cache."""

import os
import sys
from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from waitress import serve

OWN_CACHE = {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}

setup: dict[str, Any] = {"CACHES": {"default": dict(OWN_CACHE)}}
exec(os.environ["SETUP_0"], setup)  # noqa: S102 (the lines of the manual)
if setup["CACHES"]["default"] != OWN_CACHE:
    sys.exit("the lines of the manual replace the cache of the application")
sessions = setup["CACHES"]["sessions"]
if sys.argv[1] != sessions["BACKEND"]:
    sessions.update(BACKEND=sys.argv[1], OPTIONS={"CONNECTION_POOL_KWARGS": sessions["OPTIONS"]})

settings.configure(
    SECRET_KEY="only for this test",
    ALLOWED_HOSTS=[os.environ["HTTP_HOST"]],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    **{name: value for name, value in setup.items() if name.isupper()},
)


def browse(request: HttpRequest) -> HttpResponse:
    request.session["cart"] = "book"
    return HttpResponse("ok")


def login(request: HttpRequest) -> HttpResponse:
    request.session.cycle_key()
    request.session.update({"user": request.GET["user"], "visits": 0})
    return me(request)


def me(request: HttpRequest) -> HttpResponse:
    session = request.session
    return HttpResponse(f"{session['user']} {session['visits']}" if "user" in session else "nobody")


def visit(request: HttpRequest) -> HttpResponse:
    if "user" in request.session:
        request.session["visits"] += 1
    return me(request)


def logout(request: HttpRequest) -> HttpResponse:
    request.session.flush()
    return HttpResponse("ok")


urlpatterns = [path(view.__name__, view) for view in (browse, login, me, visit, logout)]

serve(get_wsgi_application(), host=os.environ["HTTP_HOST"], port=os.environ["HTTP_PORT"])
