"""A client that writes and reads the records of a soak over HTTP."""

import base64
import http.client
import json

TENANT = "soak"
Response = tuple[int, dict[str, object]]
NO_ANSWER = (OSError, http.client.HTTPException)


class Caller:
    """Calls a node over one connection, and reconnects if the connection is lost."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.http: http.client.HTTPConnection | None = None

    def call(self, method: str, body: dict[str, object], timeout: float = 5.0) -> Response:
        """Sends a request, and returns the response's status and body."""
        if self.http is None:
            self.http = http.client.HTTPConnection(self.address, timeout=timeout)
        deadline = str(int(timeout * 1_000))
        headers = {"Content-Type": "application/json", "Jeton-Deadline-Ms": deadline}
        try:
            self.http.request("POST", method, json.dumps(body), headers)
            answer = self.http.getresponse()
            return answer.status, json.loads(answer.read() or b"{}")
        except NO_ANSWER:
            self.close()
            raise

    def put(self, number: int, timeout: float = 5.0) -> bool:
        """Writes a record, and returns whether the write was acknowledged."""
        asked = record(number) | {"value": "AAAA", "lifetimeMs": "86400000"}
        try:
            return self.call("/v1/RecordService/PutRecord", asked, timeout)[0] == 200
        except NO_ANSWER:
            return False

    def close(self) -> None:
        """Closes the connection."""
        if self.http is not None:
            self.http.close()
        self.http = None


def record(number: int) -> dict[str, object]:
    """Returns the request fields that identify a record."""
    key = base64.b64encode(number.to_bytes(16, "big")).decode()
    return {"tenant": TENANT, "kind": "soak", "key": key}
