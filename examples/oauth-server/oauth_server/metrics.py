"""Per-instance metrics. Prometheus aggregates them, so instances need not share them."""

from prometheus_client import Counter, Histogram

REQUESTS = Histogram("oauth_request_seconds", "Time to answer", ["route", "status"])
TOKENS = Counter("oauth_tokens_issued", "Access tokens issued", ["grant_type"])
REFUSALS = Counter("oauth_refusals", "Requests refused", ["error"])
