"""The list of applications. Each knows what its data must look like, and nothing of deployments or events."""

from .analytics import Analytics
from .bank import Bank
from .cache import Cache
from .catalogue import Catalogue
from .fan_out import FanOut
from .jobs import JobQueue
from .rate_limiter import RateLimiter
from .sessions import Sessions

APPLICATIONS = {
    "cache": Cache,
    "sessions": Sessions,
    "bank": Bank,
    "queue": JobQueue,
    "fan-out": FanOut,
    "catalogue": Catalogue,
    "analytics": Analytics,
    "rate-limiter": RateLimiter,
}
