"""Django with sessions in its cache. The argument is the backend of the cache."""

import os
import sys

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from waitress import serve

settings.configure(
    SECRET_KEY="only for this test",
    ALLOWED_HOSTS=[os.environ["HTTP_HOST"]],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={
        "default": {
            "BACKEND": sys.argv[1],
            "LOCATION": f"redis://{os.environ['REDIS_HOST']}:{os.environ['REDIS_PORT']}/1",
        }
    },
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
