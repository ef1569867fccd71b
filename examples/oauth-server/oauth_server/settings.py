"""Instance settings. All instances use the same values, except for their names."""

import os

INSTANCE = os.environ["INSTANCE"]
"""Its name, for logs."""
ISSUER = os.environ["ISSUER"]
"""The address that everybody uses: the balancer's."""
NODES = os.environ["JETON_ENDPOINTS"]
"""The cluster that keeps everything."""
KEY = bytes.fromhex(os.environ["KEY"])
"""32 random bytes, for what is derived instead of kept."""
