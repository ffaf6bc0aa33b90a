"""django-ratelimit, django-axes and `incr`, all on django-redis."""

import os

from django.conf import settings
from django.contrib.auth import authenticate
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django_ratelimit.core import is_ratelimited  # type: ignore[import-untyped]
from waitress import serve

settings.configure(
    SECRET_KEY="only for this test",
    ALLOWED_HOSTS=[os.environ["HTTP_HOST"]],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "axes"],
    AUTHENTICATION_BACKENDS=["axes.backends.AxesStandaloneBackend", f"{__name__}.WrongPassword"],
    AXES_HANDLER="axes.handlers.cache.AxesCacheHandler",
    AXES_FAILURE_LIMIT=100,
    AXES_LOCKOUT_PARAMETERS=["username"],
    CACHES={
        "default": {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"redis://{os.environ['REDIS_HOST']}:{os.environ['REDIS_PORT']}/1",
        }
    },
)


class WrongPassword:
    """Refuses every password, and notes that it was asked."""

    def authenticate(self, request: HttpRequest, **_credentials: str) -> None:
        request.META["password_was_checked"] = True


def axes(request: HttpRequest) -> HttpResponse:
    authenticate(request, username=request.GET["user"], password="guess")
    return HttpResponse(status=200 if "password_was_checked" in request.META else 429)


def ratelimit(request: HttpRequest) -> HttpResponse:
    is_limited = is_ratelimited(request, "login", key="get:user", rate="100/365d", increment=True)
    return HttpResponse(status=429 if is_limited else 200)


def incr(_request: HttpRequest) -> HttpResponse:
    cache.add("count", 0)
    return HttpResponse(str(cache.incr("count")))


urlpatterns = [path(f"django-{view.__name__}", view) for view in (axes, ratelimit, incr)]

serve(get_wsgi_application(), host=os.environ["HTTP_HOST"], port=os.environ["HTTP_PORT"], threads=8)
