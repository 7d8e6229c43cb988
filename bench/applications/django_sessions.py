"""Serves Django requests that change a session in the cache. Arguments: the port and the number of requests."""

import secrets
import sys

import django
from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.test import Client
from django.urls import path

VISITORS = 100


def add_to_cart(request: HttpRequest) -> HttpResponse:
    cart = request.session.get("cart", [])
    request.session["cart"] = [*cart, {"item": len(cart), "note": "x" * 20}]
    return HttpResponse(str(len(cart)))


urlpatterns = [path("", add_to_cart)]


def main() -> None:
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache",
                            "LOCATION": f"redis://127.0.0.1:{sys.argv[1]}"}},
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=__name__,
        SECRET_KEY=secrets.token_hex(),
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
    )
    django.setup()
    visitors = [Client() for _ in range(VISITORS)]
    for number in range(int(sys.argv[2])):
        earlier_visits, visitor = divmod(number, VISITORS)
        assert int(visitors[visitor].get("/").content) == earlier_visits


if __name__ == "__main__":
    main()
