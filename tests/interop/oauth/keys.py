"""Generates a signing key for access tokens, and its public JWK set.

keys.py DIRECTORY      writes private.json and public.json there
"""

import json
import sys
from pathlib import Path

from authlib.jose import JsonWebKey

directory = Path(sys.argv[1])
key = JsonWebKey.generate_key("RSA", 2048, {"use": "sig", "alg": "RS256"}, is_private=True)
(directory / "private.json").write_text(key.as_json(is_private=True, kid=key.thumbprint()))
public = key.as_dict(is_private=False, kid=key.thumbprint())
(directory / "public.json").write_text(json.dumps({"keys": [public]}))
