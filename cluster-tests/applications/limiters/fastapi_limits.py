"""FastAPI with slowapi and with fastapi-limiter."""

import os

import uvicorn
from fastapi import Depends, FastAPI, Request
from fastapi_limiter.depends import RateLimiter  # type: ignore[import-untyped]
from pyrate_limiter import Duration, Limiter, Rate, RedisBucket
from redis import Redis
from slowapi import Limiter as SlowLimiter

URL = f"redis://{os.environ['REDIS_HOST']}:{os.environ['REDIS_PORT']}"

app = FastAPI()
slow = SlowLimiter(lambda request: request.query_params["user"], storage_uri=URL)
limiters: dict[str, RateLimiter] = {}


@app.get("/slowapi")
@slow.limit("100/day")
def with_slowapi(request: Request) -> str:
    return "ok"


async def limit_user(request: Request) -> None:
    """A bucket of fastapi-limiter counts all of its requests, so each user gets one."""
    user = request.query_params["user"]
    if user not in limiters:
        bucket = RedisBucket.init([Rate(100, Duration.DAY)], Redis.from_url(URL), user)
        limiters[user] = RateLimiter(Limiter(bucket))
    await limiters[user](request, None)


@app.get("/fastapi-limiter", dependencies=[Depends(limit_user)])
def with_fastapi_limiter() -> str:
    return "ok"


uvicorn.run(app, host=os.environ["HTTP_HOST"], port=int(os.environ["HTTP_PORT"]), access_log=False)
