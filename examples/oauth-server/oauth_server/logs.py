"""Structured logging: one JSON object per line, without tokens.

Logs omit query strings, bodies and exception messages, which may contain tokens. Libraries log at
INFO and above, because at DEBUG Authlib prints the tokens that it issues.
"""

import json
import logging
import traceback
from datetime import datetime, timezone

from oauth_server.settings import INSTANCE


class JsonFormatter(logging.Formatter):
    """Formats a log record's message and its `fields` as JSON."""

    def format(self, record: logging.LogRecord) -> str:
        """Returns the record as one line of JSON."""
        line = {
            "time": datetime.fromtimestamp(record.created, timezone.utc).isoformat(),
            "level": record.levelname,
            "instance": INSTANCE,
            "message": record.getMessage(),
            **getattr(record, "fields", {}),
        }
        if record.exc_info and record.exc_info[0]:
            kind, _, trace = record.exc_info
            line["exception"] = kind.__name__
            line["trace"] = [f"{it.filename}:{it.lineno}" for it in traceback.extract_tb(trace)]
        return json.dumps(line)


def start() -> None:
    """Sends all logs to the standard error output."""
    handler = logging.StreamHandler()
    handler.setFormatter(JsonFormatter())
    logging.basicConfig(level=logging.INFO, handlers=[handler])
