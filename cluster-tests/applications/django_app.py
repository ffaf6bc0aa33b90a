"""Django with sessions in its cache. The argument is the backend of the cache."""

import os
import socket
import sys
from types import ModuleType
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends import cache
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

store = sys.modules["session_store"] = ModuleType("session_store")
exec(os.environ["SETUP_1"], vars(store))  # noqa: S102 (the lines of the manual)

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
    return describe(request)


def describe(request: HttpRequest) -> HttpResponse:
    session = request.session
    return HttpResponse(f"{session['user']} {session['visits']}" if "user" in session else "nobody")


async def me(request: HttpRequest) -> HttpResponse:
    """An asynchronous view loads its session through another method of the store."""
    await request.session.aget("user")
    return describe(request)


def visit(request: HttpRequest) -> HttpResponse:
    if "user" in request.session:
        request.session["visits"] += 1
    return describe(request)


def slow(request: HttpRequest) -> HttpResponse:
    request.session.get("user")  # Django loads the session at its first use.
    with socket.create_connection(("127.0.0.1", int(request.GET["gate"]))) as gate:
        gate.recv(1)
    return visit(request)


def logout(request: HttpRequest) -> HttpResponse:
    request.session.flush()
    return HttpResponse("ok")


def old_login(request: HttpRequest) -> HttpResponse:
    """A login from before the site took the store of the manual."""
    request.session = cache.SessionStore()
    return login(request)


def outdate(request: HttpRequest) -> HttpResponse:
    """Saves an object in the session, and then removes its class, as a deploy may."""
    session = cache.SessionStore(request.session.session_key)
    vars(store)["Cart"] = type("Cart", (), {"__module__": store.__name__})
    session["cart"] = store.Cart()
    session.save()
    del vars(store)["Cart"]
    return HttpResponse("ok")


VIEWS = (browse, login, me, visit, slow, logout, old_login, outdate)
urlpatterns = [path(view.__name__, view) for view in VIEWS]

serve(get_wsgi_application(), host=os.environ["HTTP_HOST"], port=os.environ["HTTP_PORT"])
