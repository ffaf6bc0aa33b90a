"""Django with sessions in its cache. The argument is the backend of the cache."""

import gzip
import os
import pickle
import socket
import sys
import zlib
from types import ModuleType
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends import cache, cached_db, db
from django.core.cache import caches
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from redis import Redis
from waitress import serve

OWN_CACHE = {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}

PICKLED = pickle.dumps({"user": "ada", "visits": 0})
# What other serialisers and compressors have stored.
FORMATS = {
    "json": b'{"user": "ada", "visits": 0}',
    "zlib": zlib.compress(PICKLED),
    "gzip": gzip.compress(PICKLED),
    "msgpack": b"\x81\xa4user\xa3ada",
    "empty": b"",
}

setup: dict[str, Any] = {"CACHES": {"default": dict(OWN_CACHE)}}
exec(os.environ["SETUP_0"], setup)  # noqa: S102 (the lines of the manual)
if setup["CACHES"]["default"] != OWN_CACHE:
    sys.exit("the lines of the manual replace the cache of the application")
sessions = setup["CACHES"]["sessions"]
if sys.argv[1] != sessions["BACKEND"]:
    sessions.update(BACKEND=sys.argv[1], OPTIONS={"CONNECTION_POOL_KWARGS": sessions["OPTIONS"]})

# Each use of this cache fails with an error that is no RedisError.
setup["CACHES"]["mistyped"] = {**sessions, "LOCATION": "rediz://127.0.0.1"}

store = sys.modules["session_store"] = ModuleType("session_store")
exec(os.environ["SETUP_1"], vars(store))  # noqa: S102 (the lines of the manual)

settings.configure(
    SECRET_KEY="only for this test",
    ALLOWED_HOSTS=[os.environ["HTTP_HOST"]],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.sessions"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "sessions.db"}},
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


def reformat(request: HttpRequest) -> HttpResponse:
    key = caches["sessions"].make_key(request.session.cache_key)
    Redis.from_url(sessions["LOCATION"]).set(key, FORMATS[request.GET["format"]], xx=True)
    return HttpResponse("ok")


def mistype(request: HttpRequest) -> HttpResponse:
    request.session._cache = caches["mistyped"]
    return describe(request)


def database_login(request: HttpRequest) -> HttpResponse:
    """A login with `cached_db`, from before the nodes became its cache."""
    call_command("migrate", verbosity=0)
    request.session = db.SessionStore()
    return login(request)


def cached_db_visit(request: HttpRequest) -> HttpResponse:
    request.session = cached_db.SessionStore(request.session.session_key)
    return visit(request)


VIEWS = (browse, login, me, visit, slow, logout)
STORE_VIEWS = (old_login, outdate, reformat, mistype, database_login, cached_db_visit)
urlpatterns = [path(view.__name__, view) for view in VIEWS + STORE_VIEWS]

serve(get_wsgi_application(), host=os.environ["HTTP_HOST"], port=os.environ["HTTP_PORT"])
