"""Calls the test's servers. Like kubelet probes, it skips certificate verification."""

import http.client
import json
import ssl
import urllib.request
from typing import Any

Json = dict[str, Any]

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname = False
TLS.verify_mode = ssl.CERT_NONE
OPENER = urllib.request.build_opener(urllib.request.HTTPSHandler(context=TLS))


def call(
    method: str, url: str, body: Json | None = None, key: str = "", timeout_s: float = 60
) -> bytes:
    """Returns the response. Every failure is an OSError."""
    kind = "merge-patch+json" if method == "PATCH" else "json"
    headers = {"Content-Type": f"application/{kind}"}
    if key:
        headers["Authorization"] = f"Bearer {key}"
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, headers, method=method)
    try:
        with OPENER.open(request, timeout=timeout_s) as response:
            return response.read()
    except http.client.HTTPException as error:
        raise OSError(f"{url}: {error!r}") from error
