"""Flask-Limiter, and a limit under the lock of redis-py."""

import os

from flask import Flask, request
from flask_limiter import Limiter
from redis import Redis
from waitress import serve

URL = f"redis://{os.environ['REDIS_HOST']}:{os.environ['REDIS_PORT']}"

app = Flask(__name__)
redis = Redis.from_url(URL)


def user() -> str:
    return request.args["user"]


# With `swallow_errors`, a script that fails lets the request pass.
fixed = Limiter(user, app=app, storage_uri=URL, swallow_errors=True)
sliding = Limiter(
    user, app=app, storage_uri=URL, swallow_errors=True, strategy="sliding-window-counter"
)


@app.get("/flask-limiter")
@fixed.limit("100 per day")
def fixed_window() -> str:
    return "ok"


@app.get("/flask-limiter-sliding")
@sliding.limit("100 per day")
def sliding_window() -> str:
    return "ok"


@app.get("/redis-py-lock")
def locked() -> tuple[str, int]:
    with redis.lock(f"lock:{user()}", timeout=60, sleep=0.01) as lock:
        count = int(redis.get(user()) or 0) + 1
        lock.extend(60)
        redis.set(user(), count, ex=900)
    return "ok", 200 if count <= 100 else 429


serve(app, host=os.environ["HTTP_HOST"], port=os.environ["HTTP_PORT"], threads=8)
